"""One seed: a cluster, clients and faults beside each other, then quiet, then a comparison with what was asked for."""

from __future__ import annotations

import contextlib
import math
import os
import random
import tempfile
import traceback
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import grpc
import trio
from google.protobuf.message import Message

from connection.transport.call_errors import refusal_code
from daemon.state.network.endpoints import ENDPOINTS_LABEL, NEEDED
from proto import control_pb2 as control
from proto.process.background_loops import innermost
from proto.rules.metadata import TOO_FAST
from tests.churn.operator import CALL_SECONDS_MAX, POLL_SECONDS, RETRIED, code_of
from tests.disorder import apps, clients, judging
from tests.disorder.clients import RETRY_SECONDS_MAX, Clients
from tests.disorder.finishing import QUIET_SECONDS_MAX, activate, finish, remove_all, remove_broken_leftovers
from tests.disorder.model import AppModel, Model, held
from tests.simulated.disorder.bad_day import BadDay, random_kinds
from tests.simulated.disorder.faults import Faults
from tests.simulated.judge.record import Rule
from tests.simulated.receivers import Receivers, installed
from tests.simulated.world.cluster import Cluster, simulated_cluster

SECONDS = 12.0
SIZES = ((1, 0), (1, 0), (2, 0), (1, 1), *[(3, 0)] * 9, (3, 1), (3, 2), (5, 0))  # hosts that may vote, workers
SMALL_SIZES = ((1, 0), (1, 0), (2, 0), (1, 1), (3, 0), (1, 2))
APP_COUNTS = (1, 1, 2)
PAUSE_S = (0.0, 3.0)  # of one client between two changes
BACK_S_MAX = 1.5
REMOVE_ALL_SHARE = 0.25  # of the seeds
SEEDS_PER_BAD_DAY = 25  # odd, since even and odd seeds differ
TRACEBACK_FRAMES_MAX = 8
PORT = 18000
PREFIX = "d-"
WAIT_S_MAX = RETRY_SECONDS_MAX + QUIET_SECONDS_MAX


@dataclass
class Result:
    seed: int
    problem: str = ""
    counts: dict[str, Counter[str]] = field(default_factory=dict)  # of changes, faults and checks
    simulated_s: float = 0.0
    digest: str = ""
    story: list[str] = field(default_factory=list)


class Operator:
    """Calls that find no leader, or a busy one, are repeated at another voter."""

    def __init__(self, cluster: Cluster, choose: random.Random) -> None:
        self.voters = [host for host in cluster.hosts if host.daemon.parts.voter is not None]
        self._stubs = [cluster.control(host) for host in self.voters]
        self._simulation = cluster.simulation
        self._choose = choose

    async def call(self, method: str, request: Message) -> Any:
        deadline = trio.current_time() + RETRY_SECONDS_MAX
        if not method.startswith("List"):
            self._simulation.note("client", f"{method} {_subject(request)}")
        while True:
            try:
                return await getattr(self._choose.choice(self._stubs), method)(request, timeout=CALL_SECONDS_MAX)
            except grpc.RpcError as error:
                passes = code_of(error) in RETRIED or refusal_code(error) == TOO_FAST
                if not passes or trio.current_time() > deadline:
                    raise
            await trio.sleep(POLL_SECONDS)


def has_bad_day(seed: int) -> bool:
    """Whether faults that last for minutes follow the short ones. They cost five times as much as the rest."""
    return seed % SEEDS_PER_BAD_DAY == SEEDS_PER_BAD_DAY - 1


def _subject(request: Any) -> str:
    if isinstance(request, control.DeployAppRequest):
        return " ".join(sorted(each.container.environment["DISORDER"] for each in request.app.services.values()))
    return " ".join(str(request).split())


class Disorder:
    def __init__(self, cluster: Cluster, receivers: Receivers) -> None:
        self._cluster, self._truth = cluster, cluster.judge.judge_truth(receivers)
        cluster.judge.judge_stalls()
        self._simulation = simulation = cluster.simulation
        self._choose = choose = simulation.random("disorder")
        names = [f"{PREFIX}{number}" for number in range(1, choose.choice(APP_COUNTS) + 1)]
        self._model = Model(names, [host.name for host in cluster.hosts], PORT, extras=True)
        self._operator = Operator(cluster, simulation.random("operator"))
        self.clients = Clients(self._model, math.inf)
        self.faults = Faults(cluster)
        self._working = 0

    def run(self, seconds: float, bad_day: bool) -> None:
        cluster, simulation, model = self._cluster, self._simulation, self._model
        simulation.call(activate, self._operator, model)
        for number in range(2):
            simulation.start(self._work, simulation.random(f"client {number}"))
        simulation.later(seconds, self._end)
        while not self.clients.stopping:
            self._command()
            cluster.sleep(self._choose.uniform(0.0, 2.0))
        cluster.wait(lambda: not self._working and self.faults.over, "the last changes are answered", WAIT_S_MAX)
        assert not self.clients.errors, "; ".join(self.clients.errors)
        cluster.wait_steady()
        simulation.call(finish, self._operator, model, BACK_S_MAX, seconds_max=WAIT_S_MAX)
        self._converge()
        if bad_day:
            simulation.call(remove_broken_leftovers, self._operator, model)
            cluster.judge.waive(Rule.RECOVERY)  # it does not know of faults inside tasks, and would miss their end
            self.faults.counts.update(BadDay(cluster, self._truth).run(random_kinds(self._choose)))
            self._converge()
        if self._choose.random() < REMOVE_ALL_SHARE:
            simulation.call(remove_all, self._operator, model)
            self._converge()

    def _end(self) -> None:
        self._simulation.note("disorder", "no more faults and changes")
        self.clients.stopping = True
        self.faults.end()

    async def _work(self, choose: random.Random) -> None:
        self._working += 1
        await self.clients.work(choose, self._operator, PAUSE_S)
        self._working -= 1

    def _converge(self) -> None:
        model = self._model
        bays = {host.name: host.bay for host in model.hosts}
        self._cluster.judge.converge(
            lambda store, sights: judging.differences(model.services(), model.versions(), bays, PREFIX, store, sights)
        )

    # ---- the operator at the command line -------------------------------------------------------------

    def _command(self) -> None:
        choose = self._choose
        app = choose.choice(self._model.apps)
        what = choose.choice(["deploy"] * 4 + ["drain"] * 4 + ["rollback"] * 2 + ["scale", "transfer"])
        with held(app) as free:
            if not free:
                return
            if what == "deploy" or not app.services:
                self._deploy(app)
            elif what == "scale":
                self._scale(app, choose.choice(sorted(app.services)), choose.randint(0, apps.REPLICAS_MAX))
            elif what == "rollback":
                service = max(sorted(app.services), key=lambda name: len(app.versions[name]))
                self._fairway("rollback", "service", "rollback", f"{app.name}/{service}", "--timeout", "8s")
                self._simulation.call(clients.read_version, self._operator, app, service, seconds_max=WAIT_S_MAX)
            elif what == "drain":
                self._drain()
            else:
                self._fairway("transfer", "raft", "transfer")

    def _deploy(self, app: AppModel) -> None:
        services = self._model.next_version(self._choose, app)
        path = self._cluster.folder / "compose.yaml"
        path.write_text(apps.compose(app.name, services))
        (self._cluster.folder / ".env").write_text(f"{apps.SECRET}={apps.environment(app.name)[apps.SECRET]}\n")
        if "Deploying" in self._fairway("deploy", "deploy", str(path), "--take-over", "--timeout", "8s"):
            app.deployed(services)
        else:  # the request may or may not have arrived
            self._ask(app.name, "deploy", lambda: clients.deploy(self._operator, app, services))

    def _scale(self, app: AppModel, service: str, replicas: int) -> None:
        if "wanted" in self._fairway("scale", "scale", f"{app.name}/{service}={replicas}"):
            app.scaled(service, replicas)
        else:
            self._ask(app.name, "scale", lambda: clients.scale(self._operator, app, service, replicas))

    def _drain(self) -> None:
        """Or activates a host that is drained, so that some always take tasks."""
        host = self._choose.choice(self._model.hosts)
        what = "drain" if host.availability == clients.AVAILABILITIES["activate"] else "activate"
        with held(host) as free:
            if free:
                self._ask(
                    host.name, what, lambda: clients.change_host(self._operator, host, clients.AVAILABILITIES[what])
                )

    def _fairway(self, what: str, *arguments: str) -> str:
        """What it printed."""
        hosts = [host for host in self._operator.voters if host.daemon_runs] or self._operator.voters
        done = self._cluster.fairway(*arguments, host=self._choose.choice(hosts), ok=False)
        self._cluster.log.append((self._simulation.now_s, "operator", (done.stdout + done.stderr).strip()))
        self.clients.done[f"fairway {what}, exit {done.returncode}"] += 1
        return done.stdout

    def _ask(self, subject: str, what: str, change: clients.Change) -> None:
        self._simulation.call(self.clients.attempt, subject, what, change, seconds_max=WAIT_S_MAX)


def _described(error: Exception) -> str:
    """A verdict in its own words; with the end of a traceback where something crashed."""
    error.__notes__ = []
    verdict = str(error) if isinstance(error, AssertionError) else ""
    if verdict and error.__cause__ is None:
        return verdict
    crash = innermost(error.__cause__ if verdict else error)
    return "".join([f"{verdict or 'crashed'}\n", *traceback.format_exception(crash, limit=-TRACEBACK_FRAMES_MAX)])


def run(
    seed: int, seconds: float = SECONDS, *, show: bool = False, bad_day: bool = False, small: bool = False
) -> Result:
    """Whatever goes wrong is the result's `problem`. `show`: with the story. `bad_day`: whatever the seed."""
    result, cluster, disorder = Result(seed), None, None
    hosts, workers = random.Random(seed).choice(SMALL_SIZES if small else SIZES)
    labels = {ENDPOINTS_LABEL: NEEDED} if seed % 2 else None  # as in a large cluster
    memory = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None
    try:
        with contextlib.ExitStack() as stack:
            folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="fairway-", dir=memory))
            receivers = stack.enter_context(installed())
            cluster = stack.enter_context(simulated_cluster(seed, Path(folder), hosts, workers, labels))
            try:
                cluster.load_image()
                disorder = Disorder(cluster, receivers)
                disorder.run(seconds, bad_day or has_bad_day(seed))
            finally:
                result.simulated_s, result.digest = cluster.simulation.now_s, cluster.simulation.digest()
                result.story = cluster.story() if show else []
    except Exception as error:
        result.problem = _described(error)
    if disorder is not None:
        checks = Counter({str(rule): count for rule, count in cluster.judge.checks.items()})
        result.counts = {"changes": disorder.clients.done, "faults": disorder.faults.counts, "checks": checks}
    return result
