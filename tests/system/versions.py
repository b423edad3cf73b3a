"""Helpers for clusters whose hosts run different versions."""

from __future__ import annotations

from tests.system.cluster import Cluster

DATABASE = "/var/lib/fairway/raft/cluster.sqlite"


def let_lead(cluster: Cluster, wanted: str) -> None:
    """Whatever build it and its leader have."""
    cluster.fairway("raft", "transfer", wanted)
    cluster.wait(lambda: cluster.leader() == wanted, f"{wanted} leads")
    cluster.wait_steady()


def rows(cluster: Cluster, host: str, query: str) -> str:
    """What sqlite3 finds in the host's own copy of the state; empty where there is no such table."""
    return cluster.lab.run_in(host, ["sqlite3", "-cmd", ".timeout 10000", DATABASE, query], check=False).stdout.strip()
