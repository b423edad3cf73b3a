"""Simulated clusters whose hosts are in sites behind routers."""

from __future__ import annotations

import subprocess

from proto import objects_pb2 as objects
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.host import Host
from tests.simulated.world.sites import Site

NAT, HOME = "nat", "home"


def new_host(cluster: Cluster, zone: str, kind: str) -> Host:
    """In no cluster yet. Every site uses the same private addresses."""

    def place(host: Host) -> None:
        host.address = f"192.168.1.{11 + sum(each.site.name == zone for each in cluster.hosts)}"
        host.site = Site(zone, f"203.0.113.{len(cluster.hosts)}", inbound=kind == NAT)

    cluster.on_host.append(place)
    host = cluster.new_host()
    cluster.on_host.remove(place)
    cluster.wait(lambda: host.wires.listeners, f"the daemon of {host.name} listens")
    return host


def place_options(host: Host) -> list[str]:
    public = ["--public-address", host.site.outside_address] if host.site.inbound else []
    return ["--address", host.address, "--label", f"zone={host.site.name}", *public]


def join(cluster: Cluster, host: Host, role: str, *options: str, ok: bool = True) -> subprocess.CompletedProcess[str]:
    """By the leader, whose router lets the join port through meanwhile."""
    leader = cluster.wait_leader()
    token = cluster.json("token", "create", "--role", role, host=leader)["text"]
    address = leader.address if leader.site.name == host.site.name else leader.site.outside_address
    inbound, leader.site.inbound = leader.site.inbound, True
    done = cluster.fairway("join", address, "--token", token, *(options or place_options(host)), host=host, ok=ok)
    leader.site.inbound = inbound
    return done


def form(cluster: Cluster, voters: list[tuple[str, str]], workers: list[tuple[str, str]]) -> list[Host]:
    """Of a cluster without hosts. Each host is (zone, kind)."""
    first = new_host(cluster, *voters[0])
    cluster.fairway("init", "--no-context", *place_options(first), host=first)
    for role, places in (("voter", voters[1:]), ("worker", workers)):
        for place in places:
            join(cluster, new_host(cluster, *place), role)
    cluster.wait_steady()
    return cluster.hosts


def relay_of(cluster: Cluster) -> Host:
    (stored,) = cluster.store.table(objects.Cluster)
    return cluster[cluster.store.get(objects.Node, stored.sites.relay_node_id).meta.name]
