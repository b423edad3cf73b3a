"""Real kernels on hosts that are told only the endpoints that they need, as workers of a large cluster are."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.system.cluster import Cluster
from tests.system.reaching import GET, WEB, reached

pytestmark = [pytest.mark.lab, pytest.mark.release]

PARTIAL = ("host-2", "host-3")
# Sends from one port for ever: it stays one connection for both hosts.
SENDER = """
import socket, sys, time
s = socket.socket(type=socket.SOCK_DGRAM); s.settimeout(0.1)
while True:
    try:
        s.sendto(b"x", (sys.argv[1], 9000)); s.recv(9); time.sleep(0.1)
    except OSError:
        time.sleep(0.05)
"""
ECHO = """
import socket
s = socket.socket(type=socket.SOCK_DGRAM); s.bind(("", 9000))
while True:
    s.sendto(*s.recvfrom(9))
"""
SENDERS = """
from net.conntrack.entries import listing, read_entries
from net.netlink.socket import NETLINK_NETFILTER, Netlink
print(*(each.source for each in read_entries(Netlink(NETLINK_NETFILTER).dump(listing())) if each.port == 9000))
"""


def service(name: str, host: str, more: str = "") -> str:
    return f'  {name}:{WEB}{more}    deploy: {{placement: {{constraints: ["node.hostname == {host}"]}}}}\n'


def program(name: str, host: str, *arguments: str) -> str:
    described = {
        "image": "shop-api:1",
        "entrypoint": ["python3", "-c", *arguments],
        "stop_grace_period": "100ms",
        "deploy": {"placement": {"constraints": [f"node.hostname == {host}"]}},
    }
    return f"  {name}: {json.dumps(described)}\n"


@pytest.fixture
def partial(cluster: Cluster) -> Iterator[Cluster]:
    for host in PARTIAL:
        cluster.fairway("node", "label", host, "endpoints=needed")
    yield cluster
    for host in PARTIAL:
        cluster.fairway("node", "label", host, "endpoints-")


def knows(cluster: Cluster, host: str, address: str) -> bool:
    listed = cluster.lab.run_in(host, ["nft", "list", "map", "inet", "fairway_fw", "backends"]).stdout
    return address in listed.replace(",", " ").split()


def test_a_policy_brings_endpoints_and_its_end_cuts_connections(
    partial: Cluster, deployed: Callable[[str], str], tmp_path: Path
) -> None:
    cluster = partial
    shop = deployed("services:\n" + service("db", "host-2") + program("echo", "host-2", ECHO))
    db, echo = (cluster.tasks(f"{shop}/{name}")[0]["address"] for name in ("db", "echo"))
    blog = deployed("services:\n" + service("pages", "host-3") + program("sender", "host-3", SENDER, echo))
    pages, sender = (cluster.tasks(f"{blog}/{name}")[0]["address"] for name in ("pages", "sender"))
    cluster.wait(lambda: knows(cluster, "host-1", db) and knows(cluster, "host-1", pages), "host-1 knows all")
    assert not knows(cluster, "host-3", db) and not knows(cluster, "host-2", pages)
    assert reached(cluster, f"{blog}/pages", db) == []

    file = tmp_path / "policies.yaml"
    file.write_text(f"policies: [{{name: {shop}, selects: {{app: {shop}}}, ingress: [{{from: [{{app: {blog}}}]}}]}}]")
    cluster.fairway("net", "policy", "apply", str(file))
    ways = [db, f"db.{shop}", f"tasks.db.{shop}"]
    cluster.wait(lambda: reached(cluster, f"{blog}/pages", *ways) == ways, "by address, VIP and name")

    def is_tracked() -> bool:
        return sender in cluster.lab.run_in("host-2", [sys.executable, "-c", SENDERS]).stdout.split()

    cluster.wait(is_tracked, "the datagrams flow")
    cluster.fairway("net", "policy", "rm", shop)
    cluster.wait(lambda: not is_tracked(), "the target's host cuts them, although it has forgotten the sender", 20)
    assert reached(cluster, f"{blog}/pages", *ways) == []


def test_neighbours_published_ports_and_the_stand_in_for_names(
    partial: Cluster, deployed: Callable[[str], str]
) -> None:
    cluster = partial
    shop = deployed("services:\n" + service("db", "host-1") + service("web", "host-3"))
    blog = deployed("services:\n" + service("pages", "host-1", '    ports: ["8097:8000"]\n'))
    cluster.wait(lambda: reached(cluster, f"{shop}/web", "db", "tasks.db") == ["db", "tasks.db"], "web reaches db")
    cluster.wait(lambda: reached(cluster, f"{shop}/db", "web") == ["web"], "db reaches web")
    cluster.wait_reached(cluster.lab.address("host-2"), 8097, ["client"])
    assert knows(cluster, "host-2", cluster.tasks(f"{blog}/pages")[0]["address"])
    assert not knows(cluster, "host-2", cluster.tasks(f"{shop}/db")[0]["address"])
    peers = cluster.lab.run_in("host-3", ["nft", "list", "map", "inet", "fairway_fw", "dns_peers"]).stdout
    nodes = [view["node"] for view in cluster.json("node", "ls")]
    tunnels = {node["meta"]["name"]: node["network"]["tunnel_address"] for node in nodes}
    assert [host for host, address in tunnels.items() if f"{address} " in peers.replace(",", " ")] == ["host-1"]


def test_an_init_task_reaches_a_service_on_another_host(partial: Cluster, deployed: Callable[[str], str]) -> None:
    command = json.dumps(["python3", "-c", GET, "http://db:8000/healthz"])
    more = f"    depends_on: [db]\n    x-fairway: {{init_tasks: [{{command: {command}}}]}}\n"
    shop = deployed("services:\n" + service("db", "host-2") + service("web", "host-3", more))
    assert len(partial.tasks(f"{shop}/web")) == 1
