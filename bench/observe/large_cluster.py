"""Serves a synthetic large cluster from the real store and handlers: `python -m bench.observe.large_cluster DIR`.

It uses the real gRPC server, but no hosts and no consensus. Ten tasks a second change, so that a watch has something to
send.
"""

from __future__ import annotations

import gc
import os
import random
import sys
from collections import defaultdict
from collections.abc import Iterator
from copy import deepcopy
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import trio

from daemon.access.audit.index import AuditIndex
from daemon.access.dispatch import wrap_handlers
from daemon.leader.context import VoterContext
from daemon.monitoring.events.archive import EventArchive
from daemon.monitoring.events.log import EventLog
from daemon.monitoring.health.tracker import HealthTracker
from daemon.monitoring.summaries.tallies import Tallies
from daemon.node.errors import Kind, Refused
from daemon.node.ids import id_of
from daemon.node.rpc.access import AccessContext, Gate
from daemon.node.rpc.server import unix_server
from daemon.node.rpc.service import CONTROL, Method, service_handler
from daemon.server.api.control.accounts import ControlAccounts
from daemon.server.api.control.alerts import ControlAlerts
from daemon.server.api.control.cluster import ControlCluster
from daemon.server.api.control.events import ControlEvents
from daemon.server.api.control.summaries import ControlSummaries
from daemon.server.api.control.tasks import ControlTasks
from daemon.server.api.control.tenants import ControlTenants
from proto import objects_pb2 as objects
from proto.alerts_pb2 import Alert
from proto.contexts_pb2 import GetContextReply
from proto.process import clock, grpc_trio
from proto.rules.levels import FEATURE_LEVEL
from raft.schema import kind_of_message
from raft.store import Change, Store

HOSTS = 1_000
APPS = 400
SERVICES_PER_APP = 5
REPLICAS = 10
TASKS = APPS * SERVICES_PER_APP * REPLICAS
HOSTS_DOWN = 10
FAILING_EVERY = 20  # one in this many services lacks a task
SOCKET = "fairwayd.sock"


def _meta(name: str, id_seed: str, tenant: str = "default") -> objects.Meta:
    return objects.Meta(id=id_of(id_seed), name=name, tenant=tenant, created_unix_ms=clock.unix_ms())


def _nodes() -> list[objects.Node]:
    return [
        objects.Node(
            meta=_meta(f"host-{number}", f"host {number}", ""),
            address=f"10.0.{number >> 8}.{number & 255}",
            state=objects.NODE_STATE_DOWN if number > HOSTS - HOSTS_DOWN else objects.NODE_STATE_READY,
            state_since_unix_ms=clock.unix_ms(),
            description=objects.NodeDescription(cpu_millis=16_000, memory_bytes=64 << 30),
        )
        for number in range(1, HOSTS + 1)
    ]


def _app(number: int, nodes: list[objects.Node], rng: random.Random) -> Iterator[Any]:
    app = f"app-{number}"
    yield objects.App(meta=_meta(app, app))
    for index in range(SERVICES_PER_APP):
        name = f"service-{index}"
        spec = objects.ServiceSpec(replicas=REPLICAS, networks=["default"])
        spec.container.image = f"registry.example/{app}/{name}:1.4.2"
        spec.container.environment.update({f"SETTING_{setting}": f"{rng.getrandbits(64):x}" for setting in range(6)})
        service = objects.Service(meta=_meta(name, f"{app}/{name}"), app=app, spec=spec, generation=1)
        yield service
        for slot in range(1, REPLICAS + 1):
            meta = _meta(f"{name}.{slot}", f"{app}/{name}.{slot}")
            task = objects.Task(meta=meta, app=app, service=name, service_id=service.meta.id, slot=slot, spec=spec)
            task.generation = 1
            task.desired = objects.DESIRED_STATE_RUNNING
            task.node_id = rng.choice(nodes).meta.id
            task.status.state = objects.TASK_STATE_RUNNING
            task.status.ready = True
            if slot == 1 and (number * SERVICES_PER_APP + index) % FAILING_EVERY == 0:
                task.status.state = objects.TASK_STATE_EXITED
                task.status.ready = False
                task.status.exit_code = 1
                yield _alert(task, rng)
            yield task


def _alert(task: objects.Task, rng: random.Random) -> Alert:
    return Alert(
        meta=_meta("below-replicas", f"alert {task.meta.id}"),
        app=task.app,
        subject_kind="service",
        subject=f"{task.app}/{task.service}",
        subject_id=task.service_id,
        state=Alert.STATE_FIRING,
        since_unix_ms=clock.unix_ms(),
        reason="a task has ended with exit code 1",
        task_id=task.meta.id,
        log_lines=[f"request {rng.getrandbits(128):x} failed: no connection to the database" for _ in range(10)],
    )


def _commit(store: Store, items: list[Any], actor: str = "leader") -> None:
    revision = store.revision + 1
    changes = []
    for item in items:
        item.meta.version = revision
        table = kind_of_message(type(item)).table
        previous = store.get(type(item), item.meta.id)
        changes.append(Change(table, item.meta.id, previous, item, clock.unix_ms(), item.SerializeToString(), actor))
    store.absorb(changes, revision)


async def _populate(store: Store) -> list[str]:
    """Fills the store, and returns the ids of the tasks."""
    nodes = _nodes()
    rng = random.Random(1)
    tasks = []
    cluster = objects.Cluster(meta=_meta("large", "cluster", ""), feature_level=FEATURE_LEVEL)
    _commit(store, [cluster, objects.Tenant(meta=_meta("default", "tenant")), *nodes])
    for number in range(APPS):
        items = list(_app(number, nodes[:-HOSTS_DOWN], rng))
        tasks += [item for item in items if isinstance(item, objects.Task)]
        _commit(store, [item for item in items if not isinstance(item, objects.Task)], "user/anna")
        _commit(store, [item for item in items if isinstance(item, objects.Task)])
        await trio.sleep(0.005)
    return [task.meta.id for task in tasks]


def _handlers(store: Store, archive: EventArchive, audit: AuditIndex) -> Any:
    async def do_nothing(*_: object) -> None:
        return None

    async def get_context(*_: object) -> GetContextReply:
        return GetContextReply(has_leader=True)

    async def refuse(_request: object, call: Any, *_: object) -> None:
        print(f"not served: {call.method.path}", flush=True)
        raise Refused("the benchmark does not serve this", Kind.NOT_POSSIBLE)

    status = SimpleNamespace(leader_id=id_of("host 1"), term=1, voters=[id_of("host 1")])
    member = SimpleNamespace(store=store, status=lambda: status, read_barrier=do_nothing)
    unused: Any = None
    leadership: Any = SimpleNamespace(current=SimpleNamespace(is_busy=lambda: False))
    voter = VoterContext(unused, unused, cast(Any, member), leadership, unused, lambda: leadership)
    services = [
        ControlSummaries(Tallies(store), HealthTracker(voter).current, archive, audit),
        ControlEvents(archive),
        ControlTasks(),
    ]
    services += [ControlAccounts(), ControlAlerts(), ControlTenants(), ControlCluster()]
    handlers: dict[str, Any] = defaultdict(lambda: refuse, get_context=get_context)
    for name in (Method.of(method).python_name for method in CONTROL.methods):
        handlers.update((name, getattr(service, name)) for service in services if hasattr(service, name))
    return SimpleNamespace(**wrap_handlers(voter, handlers, []))


async def _serve(folder: Path) -> None:
    store = Store()
    archive = EventArchive(store, EventLog(), folder, os.statvfs)
    audit = AuditIndex(store)
    archive.backfill_tried.set()
    async with trio.open_nursery() as nursery:
        for loop in (archive.follow, archive.write, audit.run):
            nursery.start_soon(loop)
        gc.freeze()  # as the daemon does
        task_ids = await _populate(store)
        await archive.gaps()  # called only to wait until the archive has loaded its file
        handler = service_handler(CONTROL, _handlers(store, archive, audit), grpc_trio.Portal(nursery))
        async with unix_server(folder / SOCKET, Gate(lambda: AccessContext(None, lambda _: None)), [handler], []):
            print("ready", flush=True)
            while True:
                await trio.sleep(0.1)
                task: Any = deepcopy(store.get(objects.Task, random.choice(task_ids)))
                task.status.reported_unix_ms = clock.unix_ms()
                _commit(store, [task])


if __name__ == "__main__":
    grpc_trio.run(_serve, Path(sys.argv[1]))
