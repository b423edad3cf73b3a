"""Creates the addresses of a cluster, and finds where they lead."""

from __future__ import annotations

from tests.simulated.world.cluster import Cluster
from tests.simulated.world.host import Host

IP, NAME, HOOK = "198.18.9.9", "app.example.test.", ("--hook", "/usr/local/bin/hook")
CREATE = ("net", "address", "create", "front")


def holders(cluster: Cluster) -> list[Host]:
    return [host for host in cluster.hosts if IP in host.kernel.floating]


def wait_records(cluster: Cluster, hosts: list[Host], seconds_max: float = 20) -> float:
    records, wanted = cluster.links.provider.records, {host.address for host in hosts}
    return cluster.wait(lambda: set(records.get(NAME, ())) == wanted, f"the name has {wanted}", seconds_max)
