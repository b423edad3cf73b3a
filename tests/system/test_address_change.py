"""A host's address changes while its daemon runs: the overlay, consensus and sessions follow, whatever its role."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.system.cluster import Cluster

pytestmark = pytest.mark.lab

SERVICE = """
  on-{host}: {{image: "static-web:1", expose: ["8000"], stop_grace_period: 1s,
    deploy: {{placement: {{constraints: ["node.hostname == {host}"]}}}}}}
"""


def node_address(cluster: Cluster, host: str, seen_by: str) -> str:
    nodes = [view["node"] for view in cluster.json("node", "ls", host=seen_by)]
    return str(next(node["address"] for node in nodes if node["meta"]["name"] == host))


def voter_address(cluster: Cluster, host: str, seen_by: str) -> str:
    members = cluster.json("raft", "status", host=seen_by)["members"]
    return str(next(member["address"] for member in members if member["name"] == host))


@pytest.mark.parametrize("role", [pytest.param("follower", marks=pytest.mark.release), "leader"])
def test_the_overlay_and_the_vote_follow_a_new_address(
    cluster: Cluster, deployed: Callable[[str], str], role: str
) -> None:
    app = deployed("services:\n" + "".join(SERVICE.format(host=host) for host in cluster.lab.hosts()))
    leader = cluster.leader()
    host = leader if role == "leader" else next(name for name in cluster.lab.hosts() if name != leader)
    others = [name for name in cluster.lab.hosts() if name != host]
    old, new = cluster.lab.address(host), f"10.99.0.{140 + int(host.partition('-')[2])}"

    def move(before: str, after: str) -> None:
        cluster.lab.change_address(host, before, after)
        cluster.wait(lambda: node_address(cluster, host, others[0]) == after, "the cluster knows the new address")
        cluster.wait(lambda: voter_address(cluster, host, others[0]) == f"{after}:7444", "its vote is there")
        cluster.wait_steady()
        cluster.wait(lambda: cluster.ready(app, 3, others[0]), "each host has its task")
        for task in cluster.tasks(app):
            cluster.wait_reached(task["address"], 8000, cluster.lab.hosts())

    try:
        move(old, new)
    finally:
        move(new, old)
