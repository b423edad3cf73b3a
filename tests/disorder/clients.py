"""Clients that change workloads and hosts at random, beside each other, and note what the cluster said yes to."""

from __future__ import annotations

import random
import secrets
import threading
from collections import Counter
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, Protocol

import grpc
import trio
from google.protobuf.message import Message

from cli.compose import project
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from tests.churn.operator import code_of
from tests.disorder import apps
from tests.disorder.model import AppModel, HostModel, Model, held

PAUSE_SECONDS = (0.0, 1.5)  # of one client between two changes
RETRY_SECONDS_MAX = 180.0
RUN_SECONDS_MAX, RUN_POLL_SECONDS = 10.0, 0.5
HOST_SHARE = 0.08  # of the changes
# Right, and not possible as things are: nothing was changed.
REFUSED = (
    grpc.StatusCode.FAILED_PRECONDITION,
    grpc.StatusCode.NOT_FOUND,
    grpc.StatusCode.ALREADY_EXISTS,
)
Steer = control.SteerRolloutRequest
STEERS = {
    "pause": Steer.PAUSE,
    "resume": Steer.RESUME,
    "promote": Steer.PROMOTE,
    "roll back": Steer.ROLL_BACK,
    "abort": Steer.ABORT,
}
# Change -> how often it is chosen, of an app that is there.
_WEIGHTS = {
    "deploy": 30,
    "scale": 18,
    "remove": 7,
    "remove service": 4,
    "pause": 5,
    "resume": 5,
    "promote": 6,
    "roll back": 8,
    "abort": 5,
    "trigger": 7,
    "run": 5,
}
AVAILABILITIES = {
    "activate": objects.AVAILABILITY_ACTIVE,
    "cordon": objects.AVAILABILITY_CORDONED,
    "drain": objects.AVAILABILITY_DRAINING,
}
Change = Callable[[], Awaitable[None]]


class Asked(Protocol):
    """What changes go to: a lab, a simulated cluster, or planners without a cluster."""

    async def call(self, method: str, request: Message) -> Any: ...


class Clients:
    """Any number of threads or trio tasks `work` until `changes` changes were made, or `stopping` is set."""

    def __init__(self, model: Model, changes: float) -> None:
        self.done: Counter[str] = Counter()
        self.refused: Counter[str] = Counter()
        self.errors: list[str] = []  # that should not be
        self.stopping = False
        self._model = model
        self._changes = changes
        self._lock = threading.Lock()

    @property
    def count(self) -> int:
        with self._lock:
            return self.done.total()

    async def work(
        self, choose: random.Random, operator: Asked, pause_seconds: tuple[float, float] = PAUSE_SECONDS
    ) -> None:
        while self.count < self._changes:
            await trio.sleep(choose.uniform(*pause_seconds))
            if self.stopping:
                return
            subject = choose.choice(self._model.hosts if choose.random() < HOST_SHARE else self._model.apps)
            with held(subject) as free:
                if free and isinstance(subject, HostModel):
                    await self.attempt(subject.name, *host_change(choose, operator, subject))
                elif free:
                    await self.attempt(subject.name, *app_change(choose, operator, self._model, subject))

    async def attempt(self, subject: str, what: str, change: Change) -> None:
        try:
            await change()
        except grpc.RpcError as error:
            with self._lock:
                if code_of(error) in REFUSED:
                    self.refused[what] += 1
                else:
                    self.errors.append(f"{what} of {subject}: {code_of(error)}: {_details(error)}")
            return
        with self._lock:
            self.done[what] += 1


async def deploy(operator: Asked, app: AppModel, services: apps.App) -> None:
    """Returns when the cluster said yes, and notes it."""
    text = apps.compose(app.name, services)
    spec = project.parse(text, "compose.yaml", Path.cwd(), apps.environment(app.name)).spec
    await operator.call("DeployApp", control.DeployAppRequest(app=spec, request_id=secrets.token_hex(13)))
    app.deployed(services)


async def scale(operator: Asked, app: AppModel, service: str, replicas: int) -> None:
    """As `deploy`."""
    await operator.call("ScaleService", control.ScaleServiceRequest(service=f"{app.name}/{service}", replicas=replicas))
    app.scaled(service, replicas)


async def remove(operator: Asked, app: AppModel) -> None:
    """As `deploy`; with its volumes."""
    await _remove(operator, "RemoveApp", control.RemoveAppRequest(app=app.name, volumes=True))
    app.removed()


async def read_version(operator: Asked, app: AppModel, service: str) -> None:
    """After a rollback. It may have happened although it was refused, if an earlier answer was lost."""
    reply = await operator.call("ListServices", control.ListServicesRequest(app=app.name))
    app.told(next(view.service for view in reply.services if view.service.meta.name == service))


async def change_host(operator: Asked, host: HostModel, availability: Any = None, bay: str | None = None) -> None:
    """As `deploy`. `bay`: empty takes the label away."""
    request = control.UpdateNodeRequest(node=host.name)
    request.availability = availability or objects.AVAILABILITY_UNSPECIFIED
    if bay:
        request.set_labels["bay"] = bay
    elif bay is not None and host.bay:
        request.remove_labels.append("bay")
    try:
        await operator.call("UpdateNode", request)
    except grpc.RpcError as error:
        # Asked again after an answer that was lost: the label was taken away already.
        if code_of(error) is not grpc.StatusCode.NOT_FOUND or not request.remove_labels:
            raise
    host.availability = availability or host.availability
    host.bay = host.bay if bay is None else bay


def host_change(choose: random.Random, operator: Asked, host: HostModel) -> tuple[str, Change]:
    what = choose.choice(["label", "label", "cordon", "drain", "activate", "activate", "activate"])
    if what == "label":
        return what, lambda: change_host(operator, host, bay=choose.choice([*apps.BAYS, ""]))
    return what, lambda: change_host(operator, host, AVAILABILITIES[what])


def app_change(choose: random.Random, operator: Asked, model: Model, app: AppModel) -> tuple[str, Change]:
    if not app.services:
        return "new app", lambda: deploy(operator, app, model.next_version(choose, app))
    what = choose.choices(list(_WEIGHTS), list(_WEIGHTS.values()))[0]
    if what == "remove service" and len(app.services) == 1:
        what = "deploy"  # with its last service an app goes and leaves its volumes
    service = choose.choice(sorted(app.services))
    replicas = choose.randint(0, apps.REPLICAS_MAX)
    name = f"{app.name}/{service}"

    async def change() -> None:
        match what:
            case "deploy":
                await deploy(operator, app, model.next_version(choose, app))
            case "scale":
                await scale(operator, app, service, replicas)
            case "remove":
                await remove(operator, app)
            case "remove service":
                await remove_service(operator, name)
                app.service_removed(service)
            case "trigger":
                request_id = secrets.token_hex(13)
                await operator.call("TriggerJob", control.TriggerJobRequest(service=name, request_id=request_id))
            case "run":
                await _run_once(operator, name)
            case _:
                request = Steer(service=name, action=STEERS[what], all_steps=choose.random() < 0.5)
                try:
                    await operator.call("SteerRollout", request)
                finally:
                    if what in ("roll back", "abort"):
                        await read_version(operator, app, service)

    return what, change


async def _run_once(operator: Asked, service: str) -> None:
    """A task that runs once; its service is removed when it has ended, as `fairway run` does it."""
    request = control.RunOnceRequest(service=service, request_id=secrets.token_hex(13))
    request.command.values.extend(["sh", "-c", "sleep 0.2"])
    once = (await operator.call("RunOnce", request)).service
    name = f"{once.app}/{once.meta.name}"
    deadline = trio.current_time() + RUN_SECONDS_MAX
    while trio.current_time() < deadline:
        found = (await operator.call("ListServices", control.ListServicesRequest(service=name))).services
        if found and found[0].service.runs and found[0].service.runs[0].outcome:
            break
        await trio.sleep(RUN_POLL_SECONDS)
    await remove_service(operator, name)


async def remove_service(operator: Asked, name: str) -> None:
    await _remove(operator, "RemoveService", control.RemoveServiceRequest(service=name))


async def _remove(operator: Asked, method: str, request: Message) -> None:
    """What is not found is removed already: an answer was lost."""
    try:
        await operator.call(method, request)
    except grpc.RpcError as error:
        if code_of(error) is not grpc.StatusCode.NOT_FOUND:
            raise


def _details(error: grpc.RpcError) -> str:
    details = getattr(error, "details", None)
    return str(details()) if callable(details) else str(error)
