"""What `doctor` says of a host's paths."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.simulated.world.cluster import Cluster


def test_it_names_a_path_that_is_too_small_for_ipv6(
    make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = make_cluster(hosts=1, workers=1)
    voter, worker = cluster.hosts
    assert "too small for IPv6" not in cluster.fairway("doctor", ok=False).stdout
    far_id = cluster.node(worker).meta.id
    network = voter.daemon.parts.network
    monkeypatch.setattr(network, "mtu_bytes_to", lambda node_id: 1230 if node_id == far_id else 1450)
    assert "the path to host-2 is too small for IPv6" in cluster.fairway("doctor", ok=False).stdout
