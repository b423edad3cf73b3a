"""Hosts with an address in a chosen network, and whether their cluster encrypts."""

from __future__ import annotations

import ipaddress

import pytest

from daemon.node.identity.authority import cluster_of
from proto import objects_pb2 as objects
from tests.simulated.world import host as simulated_host
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.host import Host


def host_in(cluster: Cluster, network: str) -> Host:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(simulated_host, "FIRST_ADDRESS", ipaddress.ip_address(network))
        host = cluster.new_host()
    cluster.sleep(1)
    return host


def encrypts(cluster: Cluster) -> bool:
    return cluster_of(cluster.store).network.encryption == objects.ENCRYPTION_WIREGUARD
