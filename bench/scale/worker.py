"""Measures one worker that knows every host and endpoint of a large cluster: `python -m bench.scale.worker HOSTS`.

Run it in its own network namespace. Each synthetic change takes the whole path from the leader's message to the DNS
records and the kernel. It prints JSON with the milliseconds of CPU of all threads, including the kernel's.

An "endpoint" is a task's address, and a "frontend" is a service's VIP and ports. The "view" is the worker's copy of the
cluster state.
"""

from __future__ import annotations

import gc
import ipaddress
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path

import trio

from bench.process_cost import peak_mb
from daemon.agent.network.plan import NetworkView
from daemon.node.host.saved_view import SavedView
from daemon.node.host.view import HostView
from net.network import Network
from proto import objects_pb2 as objects
from proto.host_pb2 import HostItem, HostState

TASKS_PER_HOST = 10
REPLICAS = 20
SERVICES_PER_APP = 5
CHANGES = 15
_BLOCKS = ipaddress.ip_network("10.0.0.0/8")
_VIPS = ipaddress.ip_network("172.20.0.0/16")
_UNDERLAY = ipaddress.ip_network("198.18.0.0/15")


def node(number: int) -> HostItem:
    network = objects.NodeNetwork(
        block=f"{_BLOCKS[number << 8]}/24",
        ordinal=number + 1,
        tunnel_address=str(_BLOCKS[(number << 8) + 1]),
        tunnel_mac="02:00:00:00:" + number.to_bytes(2).hex(":"),
    )
    meta = objects.Meta(id=f"n{number}", name=f"host-{number}")
    node = objects.Node(meta=meta, address=str(_UNDERLAY[number + 1]), network=network, api_port=7443, join_port=7445)
    return HostItem(key=f"node/n{number}", node=node)


def endpoint(number: int, hosts: int, ready: bool = True, again: bool = False) -> HostItem:
    """Returns a task's endpoint or, with `again`, that of its replacement."""
    host = number % hosts
    service = number // REPLICAS
    endpoint = objects.Endpoint(
        task_id=f"t{number}-{again:d}",
        task_name=f"s{service}.{number % REPLICAS + 1}",
        service_id=f"s{service}",
        node_id=f"n{host}",
        address=str(_BLOCKS[(host << 8) + 2 + number // hosts + 100 * again]),
        ready=ready,
        networks=[f"net{service // SERVICES_PER_APP}"],
    )
    return HostItem(key=f"endpoint/{endpoint.task_id}", endpoint=endpoint)


def frontend(number: int) -> HostItem:
    app = number // SERVICES_PER_APP
    frontend = objects.Frontend(
        service_id=f"s{number}",
        service=f"s{number}",
        app=f"app{app}",
        tenant="default",
        vip=str(_VIPS[number + 1]),
        ports=[objects.PortSpec(protocol="tcp", target=80, published=20_000 + number if number % 10 == 0 else 0)],
        networks=[f"net{app}"],
    )
    return HostItem(key=f"frontend/s{number}", frontend=frontend)


def items(hosts: int) -> Iterator[HostItem]:
    """Yields the items for the first host. A tenth of the services publish a port."""
    settings = objects.NetworkSettings(
        host_pool=str(_BLOCKS), vip_pool=str(_VIPS), dns_domain="fairway.internal", vxlan_id=4077, vxlan_port=4789
    )
    yield HostItem(key="cluster/c", cluster=objects.Cluster(meta=objects.Meta(id="c"), network=settings))
    yield from map(node, range(hosts))
    services = -(-hosts * TASKS_PER_HOST // REPLICAS)
    yield from map(frontend, range(services))
    for app in range(services // SERVICES_PER_APP + 1):
        meta = objects.Meta(id=f"net{app}", name="default", tenant="default")
        yield HostItem(key=f"network/net{app}", network=objects.Network(meta=meta, app=f"app{app}", ordinal=app + 1))
    for number in range(hosts * TASKS_PER_HOST):
        item = endpoint(number, hosts)
        yield item
        if number % hosts == 0:
            local_endpoint = item.endpoint
            task = objects.Task(
                address=local_endpoint.address, networks=local_endpoint.networks, service_id=local_endpoint.service_id
            )
            task.meta.id = local_endpoint.task_id
            task.spec.networks[:] = ["default"]
            yield HostItem(key=f"task/{local_endpoint.task_id}", task=task)


class Worker:
    def __init__(self, folder: Path) -> None:
        self.view = HostView()
        self._desired = NetworkView("n0")
        self.network = Network(folder, folder, upstream_servers=[])
        self._saved = SavedView(folder)

    async def apply_and_time_ms(self, state: HostState) -> float:
        """Applies a state from the leader, and returns the milliseconds of CPU that this took."""

        async def apply_state() -> None:
            self.view.apply(state)
            self._saved.note(state)
            desired = self._desired.desired(self.view)
            assert desired is not None
            await self.network.apply(desired)

        state.revision = self.view.revision + 1
        return await _cpu_ms(apply_state)

    async def save(self) -> None:
        await self._saved.save(self.view)


async def _cpu_ms(work: Callable[[], Awaitable[object]]) -> float:
    started_s = time.process_time()
    await work()
    return (time.process_time() - started_s) * 1000


async def measure(hosts: int, folder: Path) -> dict[str, float]:
    worker = Worker(folder)
    figures = {"start_ms": await worker.apply_and_time_ms(HostState(complete=True, put=items(hosts)))}
    await worker.save()
    gc.collect()
    steps: dict[str, list[float]] = {}
    for count in range(CHANGES):
        number = (1 + count * 997) % (hosts * TASKS_PER_HOST)
        for name, state in {
            "withdrawn_ms": HostState(put=[endpoint(number, hosts, ready=False)]),
            "gone_ms": HostState(removed_keys=[endpoint(number, hosts).key]),
            "added_ms": HostState(put=[endpoint(number, hosts, again=True)]),
            "service_ms": HostState(put=[frontend(hosts * TASKS_PER_HOST // REPLICAS + 1 + count)]),
            "join_ms": HostState(put=[node(hosts + count)]),
        }.items():
            steps.setdefault(name, []).append(await worker.apply_and_time_ms(state))
        steps.setdefault("save_ms", []).append(await _cpu_ms(worker.save))
    figures |= {name: statistics.median(values) for name, values in steps.items()}
    figures["endpoint_ms"] = max(figures[name] for name in ("withdrawn_ms", "gone_ms", "added_ms"))
    # Remove the local tasks before the check, since they have no network interface.
    worker.view.apply(HostState(removed_keys=[key for key, _ in worker.view.items_of("task")]))
    await worker.apply_and_time_ms(HostState())
    figures["check_ms"] = await _cpu_ms(worker.network.check)
    assert not worker.network.drift_count, worker.network.counters.last_drift
    return figures | {"memory_mb": peak_mb(os.getpid())}


def main(hosts: int) -> None:
    if subprocess.run(["ip", "-o", "address"], capture_output=True, check=True).stdout:
        sys.exit("this changes the network: run it under `unshare --net`")
    setup = f"link set lo up\naddress add {node(0).node.address}/32 dev lo\n"
    subprocess.run(["ip", "-batch", "-"], input=setup, text=True, check=True)
    with tempfile.TemporaryDirectory() as folder:
        print(json.dumps(trio.run(measure, hosts, Path(folder))))


if __name__ == "__main__":
    main(int(sys.argv[1]))
