"""Measures a full load and a single change of one host's balancers, with 1,000 services of 10 tasks.

Run it in its own network namespace. It covers all that a host does with a delta from the leader: it updates its copy of
the cluster state (the "view"), derives the desired network, updates the DNS names, plans the kernel changes and applies
them. It prints JSON with seconds of CPU time, including the kernel's, so other programs do not affect the result.
"""

from __future__ import annotations

import gc
import json
import statistics
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from daemon.agent.network.plan import NetworkView
from daemon.node.host.view import HostView
from net.desired_changes import DesiredIndex
from net.dns.names import NameIndex
from net.kernel import Kernel
from proto import objects_pb2 as objects
from proto.host_pb2 import HostItem, HostState

SERVICES = 1_000
BACKENDS = 10
CHANGES = 20


def items() -> list[HostItem]:
    """Returns the items that the leader would send the host. A tenth of the services publish a port."""
    settings = objects.NetworkSettings(
        host_pool="10.64.0.0/11", vip_pool="10.120.0.0/16", dns_domain="fairway.internal"
    )
    cluster = objects.Cluster(meta=objects.Meta(id="c"), network=settings)
    items = [HostItem(key="cluster/c", cluster=cluster)]
    for number in (1, 2, 3):
        network = objects.NodeNetwork(
            block=f"10.{63 + number}.0.0/16",
            ordinal=number,
            tunnel_address=f"10.{63 + number}.0.1",
            tunnel_mac=f"02:00:00:00:00:0{number}",
        )
        meta = objects.Meta(id=f"n{number}", name=f"host-{number}")
        node = objects.Node(meta=meta, address=f"198.51.100.{number}", network=network)
        items.append(HostItem(key=f"node/n{number}", node=node))
    for number in range(SERVICES):
        meta = objects.Meta(id=f"net{number}", name="default", tenant="default")
        network_item = objects.Network(meta=meta, app=f"app{number}", ordinal=number + 1)
        items.append(HostItem(key=f"network/net{number}", network=network_item))
        published = 20_000 + number if number % 10 == 0 else 0
        frontend = objects.Frontend(
            service_id=f"s{number}",
            service="web",
            app=f"app{number}",
            tenant="default",
            vip=f"10.120.{number // 250}.{number % 250 + 1}",
            ports=[objects.PortSpec(protocol="tcp", target=80, published=published)],
            networks=[f"net{number}"],
        )
        items.append(HostItem(key=f"frontend/s{number}", frontend=frontend))
        items += [endpoint(number, backend) for backend in range(BACKENDS)]
    return items


def endpoint(service: int, backend: int, ready: bool = True) -> HostItem:
    index = service * BACKENDS + backend
    endpoint = objects.Endpoint(
        task_id=f"t{service}-{backend}",
        task_name=f"web.{backend + 1}",
        service_id=f"s{service}",
        node_id=f"n{backend % 2 + 2}",
        address=f"10.{65 + backend % 2}.{index // 250}.{index % 250 + 2}",
        ready=ready,
        networks=[f"net{service}"],
    )
    return HostItem(key=f"endpoint/t{service}-{backend}", endpoint=endpoint)


class Host:
    """Holds the parts of a host that an endpoint change passes through."""

    def __init__(self, folder: Path) -> None:
        self.view = HostView()
        self.network_view = NetworkView("n1")
        self.index = DesiredIndex()
        self.names = NameIndex()
        self.kernel = Kernel("fw", folder / "network.json")

    def apply(self, state: HostState) -> dict[str, float]:
        """Applies a state, and returns the CPU seconds of each step."""
        started_s = time.thread_time()
        self.view.apply(state)
        desired = self.network_view.desired(self.view)
        assert desired is not None
        view_done_s = time.thread_time()
        change = self.index.advance(desired)
        self.names.advance(desired, self.index, change)
        names_done_s = time.thread_time()
        for problem in self.kernel.apply(desired, self.index, change):
            print(problem, file=sys.stderr)
        finished_s = time.thread_time()
        return {
            "view": view_done_s - started_s,
            "names": names_done_s - view_done_s,
            "plan_and_kernel": finished_s - names_done_s,
            "all": finished_s - started_s,
        }


def measure(folder: Path) -> dict[str, Any]:
    host = Host(folder)
    state = HostState(complete=True, revision=1, put=items())
    gc.collect()
    gc.freeze()
    full_load = host.apply(state)
    changes = []
    for number in range(CHANGES):
        service = (number * 37) % SERVICES
        delta = HostState(revision=number + 2, put=[endpoint(service, number % BACKENDS, ready=False)])
        changes.append(host.apply(delta))
    host.kernel.close()
    return {
        "whole": full_load,
        "change": {name: statistics.median(timings[name] for timings in changes) for name in full_load},
        "change_all": [timings["all"] for timings in changes],
    }


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder_name:
        print(json.dumps(measure(Path(folder_name))))
