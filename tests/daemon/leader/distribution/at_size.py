"""The leader's planners and sessions at any size, in one process and on simulated time:

    python -m tests.daemon.leader.distribution.at_size HOSTS

The load is that of `./run bench scale`. Prints CPU seconds as JSON, without those of the hosts. There is no gRPC, TLS,
consensus, disk or heartbeat, and the leader's own host does nothing.
"""

from __future__ import annotations

import contextlib
import gc
import json
import sys
import time
from collections.abc import Iterator
from typing import ClassVar

import trio

from bench.scale.instructions import read_instruction
from bench.scale.rows import APP
from bench.scale.worker import TASKS_PER_HOST
from daemon.leader.liveness.plan import Limits, plan_liveness
from daemon.leader.loops import Loop
from daemon.leader.orchestration.controller import Orchestrator, relevant
from daemon.node.host.state_parts import COMMON_PARTS
from daemon.state.draft import Draft
from proto import objects_pb2 as objects
from proto.host_pb2 import HostInstruction, HostReport
from tests.daemon.cluster_model import ClusterModel, app_spec, service_spec
from tests.daemon.leader.distribution.fleet import (
    Commits,
    Fleet,
    Host,
    add_node,
    change,
    in_fleet,
    model_of,
    report,
    start_tasks,
)
from tests.daemon.plans import transaction_of

RESTARTS, ROUNDS_MAX = 5, 200


class LightHost(Host):
    """Sees only its tasks. In its first session it claims the common parts that another host was sent."""

    spent_s: ClassVar[float] = 0.0
    common: ClassVar[dict[str, int]] = {}

    def _first_report(self) -> HostReport:
        with self._own_time():
            first = super()._first_report()
            if not self.view.complete:
                self.view.digests.update(self.common)
                first.digests.update(self.common)
            return first

    def _read(self, data: bytes) -> HostInstruction:
        return read_instruction(data)

    async def _take(self, data: bytes) -> None:
        with self._own_time():
            self.on_instruction = start_tasks
            self.take(data)
        await trio.lowlevel.checkpoint()

    @staticmethod
    @contextlib.contextmanager
    def _own_time() -> Iterator[None]:
        began_s = time.process_time()
        yield
        LightHost.spent_s += time.process_time() - began_s


def deploy(model: ClusterModel, name: str) -> None:
    model.deploy(app_spec(name, **{f"service-{number}": service_spec(count) for number, count in enumerate(APP)}))


async def measure(fleet: Fleet, hosts: int) -> dict[str, float]:
    model, found, tasks = fleet.model, dict[str, float](), hosts * TASKS_PER_HOST
    start_unix_ms = model.now_unix_ms

    def now_unix_ms() -> int:
        model.now_unix_ms = start_unix_ms + int(trio.current_time() * 1000)
        return model.now_unix_ms

    async def orchestrate(task_status: trio.TaskStatus[trio.CancelScope]) -> None:
        with trio.CancelScope() as office:
            task_status.started(office)
            orchestrator = Orchestrator(Commits(model), now_unix_ms)
            await fleet.loops.run(Loop("orchestrator", 30, orchestrator.work, wakes=relevant))

    async def settle() -> None:
        for _ in range(ROUNDS_MAX):
            await fleet.rest()
            model.batches.clear()
            with LightHost._own_time():
                up = (host for host in fleet.hosts.values() if not host.session.cancel_called)
                if sum(task.status.ready for host in up for task in host.view.tasks) == tasks:
                    return
        raise AssertionError("not all tasks are ready")

    @contextlib.contextmanager
    def measured(name: str, times: int = 1) -> Iterator[None]:
        gc.freeze()
        began_s = time.process_time() - LightHost.spent_s
        yield
        found[name] = (time.process_time() - LightHost.spent_s - began_s) / times
        print(f"{hosts} hosts, {name}: {found[name]:.3f} s", file=sys.stderr, flush=True)  # noqa: T201

    with measured("fill"):
        for number in range(2, hosts + 1):
            add_node(model, number)
        for number in range(tasks // sum(APP)):
            deploy(model, f"app-{number}")
        await fleet.rest()
        fleet.connect("node-host-2")
        await fleet.rest()
        LightHost.common = {part: each for part, each in fleet["host-2"].view.digests.items() if part in COMMON_PARTS}
        for number in range(3, hosts + 1):
            fleet.connect(f"node-host-{number}")
        office = await fleet.nursery.start(orchestrate)
        await settle()
    LightHost.common = {}
    for name, first, count in (("first restart", 2, 1), ("restart", 3, RESTARTS)):
        with measured(name, count):
            for host in (fleet[f"host-{first + step}"] for step in range(count)):
                report(host, host.view.tasks[0].meta.id, objects.TASK_STATE_FAILED)
                await settle()
    with measured("deploy"):
        deploy(model, "more")
        tasks += sum(APP)
        await settle()
    with measured("join"):
        add_node(model, hosts + 1)
        fleet.connect(f"node-host-{hosts + 1}")
        await settle()
    lost = tuple(fleet[f"host-{number}"] for number in range(10, hosts + 1, 10))
    signals = model.heard(dict.fromkeys(fleet.hosts.keys() - {host.node_id for host in lost}, 100.0), 100.0)
    with measured("loss"):
        for host in lost:
            host.session.cancel()
        while len(
            builder := transaction_of(
                plan_liveness, Draft(model.store, now_unix_ms(), str), signals, Limits(3, 10), 100.0
            )
        ):
            model.apply(builder)
        await settle()
    with measured("leader"):
        office.cancel()
        await fleet.elect(absent=lost)
        await fleet.nursery.start(orchestrate)
        await settle()
    return found


def main(hosts: int) -> None:
    model = model_of(1)
    change(model, objects.Cluster, "cluster", network=objects.NetworkSettings(vip_pool="172.20.0.0/16"))
    print(json.dumps(in_fleet(model, lambda fleet: measure(fleet, hosts), LightHost)))  # noqa: T201


if __name__ == "__main__":
    main(int(sys.argv[1]))
