"""What an operator does who wants all that is under way to come to its end: there are hosts for everything, rollouts go
on, and a version that fails and is not gone back from is replaced."""

from __future__ import annotations

from collections import Counter

import grpc
import trio

from daemon.state.tasks.lifecycle import alive, assigned
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from tests.churn.operator import code_of
from tests.disorder import apps
from tests.disorder.apps import mark_of
from tests.disorder.clients import REFUSED, Asked, Steer, change_host, deploy, remove, remove_service, scale
from tests.disorder.model import Model

Rollout = objects.Rollout
QUIET_SECONDS_MAX = 120.0
STEP_SECONDS = 1.0


async def finish(operator: Asked, model: Model, back_seconds_max: float) -> None:
    """`back_seconds_max`: in which the cluster may go back from versions that fail; then they are mended."""
    await activate(operator, model)
    began = trio.current_time()
    while (waited := trio.current_time() - began) < QUIET_SECONDS_MAX:
        await trio.sleep(STEP_SECONDS)
        if await finish_step(operator, model, mend=waited > back_seconds_max):
            return


async def remove_broken_leftovers(operator: Asked, model: Model) -> None:
    """A service that its file no longer has stays while the app's release has not worked, even if it fails."""
    for view in (await operator.call("ListServices", control.ListServicesRequest())).services:
        service = view.service
        wanted = model.at(service.app, service.meta.name, mark_of(service.spec.container.labels)[1])
        if wanted is not None and wanted.breaks and service.meta.name not in model.app(service.app).services:
            await remove_service(operator, f"{service.app}/{service.meta.name}")


async def remove_all(operator: Asked, model: Model) -> None:
    for app in model.apps:
        await remove(operator, app)
    for host in model.hosts:
        await change_host(operator, host, bay="")


async def activate(operator: Asked, model: Model) -> None:
    """All hosts, so that every service has some."""
    for number, host in enumerate(model.hosts):
        bay = apps.BAYS[number] if number < len(apps.BAYS) else None
        await change_host(operator, host, objects.AVAILABILITY_ACTIVE, bay)


async def finish_step(operator: Asked, model: Model, *, mend: bool) -> bool:
    """Whether nothing is under way any more. `mend`: the time is over in which versions that fail may be gone back
    from by the cluster itself."""
    failing: dict[str, set[str]] = {}
    open_rollouts = 0
    for view in (await operator.call("ListServices", control.ListServicesRequest())).services:
        service = view.service
        wanted = model.at(service.app, service.meta.name, mark_of(service.spec.container.labels)[1])
        if wanted is None or wanted.is_job or service.removing:
            continue
        if service.meta.name not in model.app(service.app).services:
            continue  # it goes once the release without it works
        room = wanted.per_node_max * sum(wanted.bay in ("", host.bay) for host in model.hosts)
        if wanted.per_node_max and service.spec.replicas > room:
            await scale(operator, model.app(service.app), service.meta.name, room)
        elif mend and wanted.per_node_max and service.HasField("traffic") and await _old_side_blocks(operator, service):
            await scale(operator, model.app(service.app), service.meta.name, service.spec.replicas - 1)
        if wanted.breaks:
            failing.setdefault(service.app, set()).add(service.meta.name)
        elif service.rollout.generation == service.generation and service.rollout.state != Rollout.STATE_DONE:
            open_rollouts += 1
            await _go_on(operator, service)
    for app in model.apps:
        if mend and (services := failing.get(app.name)):
            await deploy(operator, app, apps.mended(app.services, services, model.new_version()))
    return not failing and not open_rollouts


async def _old_side_blocks(operator: Asked, service: objects.Service) -> bool:
    """Whether a new task is pending while old ones, which stay until the switch, exceed the new limit of a host."""
    request = control.ListTasksRequest(service=f"{service.app}/{service.meta.name}")
    tasks = [task for task in (await operator.call("ListTasks", request)).tasks if alive(task)]
    old = Counter(task.node_id for task in tasks if task.generation != service.generation)
    return not all(map(assigned, tasks)) and max(old.values(), default=0) > service.spec.placement.per_node_max


async def _go_on(operator: Asked, service: objects.Service) -> None:
    request = Steer(service=f"{service.app}/{service.meta.name}", all_steps=True)
    if service.rollout.state == Rollout.STATE_WAITING:
        request.action = Steer.PROMOTE
    elif service.rollout.state in (Rollout.STATE_PAUSED, Rollout.STATE_FAILED):
        request.action = Steer.RESUME
    else:
        return
    try:
        await operator.call("SteerRollout", request)
    except grpc.RpcError as error:
        if code_of(error) not in REFUSED:  # it has gone on meanwhile
            raise
