"""What a join writes, as a table of who asks with what."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from daemon.node.errors import Kind, Refused
from daemon.node.identity import keys
from proto import host_pb2
from proto import objects_pb2 as objects
from proto.rules.levels import FEATURE_LEVEL
from raft.schema import kind_of_message
from raft.transaction import TransactionBuilder
from tests.daemon.operations.join.join_requests import asking, change_token, plan
from tests.daemon.small_cluster import SmallCluster, now_unix_ms


def test_a_plan_changes_nothing_and_is_repeatable(tmp_path: Path) -> None:
    cluster, key, now = SmallCluster(tmp_path), keys.new_private_key().public_key(), now_unix_ms()
    request = asking(cluster.token())
    revision = cluster.store.revision
    one = plan(cluster, request, key, now)[0].build("r", "join", now)
    two = plan(cluster, request, key, now)[0].build("r", "join", now)
    assert one == two
    assert cluster.store.revision == revision
    tables = [operation.table for operation in one.operations]
    assert sorted(tables) == sorted(["nodes", "leases", "leases", kind_of_message(objects.JoinToken).table])


def test_the_cluster_key_goes_to_voters_only(tmp_path: Path) -> None:
    cluster = SmallCluster(tmp_path)
    for role, expected in ((objects.NODE_ROLE_VOTER, b"k" * 32), (objects.NODE_ROLE_WORKER, b"")):
        _, reply = plan(cluster, asking(cluster.token(role)), keys.new_private_key().public_key())
        assert reply.cluster_key == expected
        assert reply.voter == bool(expected)
        assert reply.certificate_pem == b"signed"


@pytest.mark.parametrize(
    ("changes", "kind", "words"),
    [
        ({"token_secret": b"x"}, Kind.DENIED, "not known"),
        ({"token_id": "0" * 26}, Kind.DENIED, "not known"),
        ({"name": ""}, Kind.INVALID, "host's name"),
        ({"name": "first"}, Kind.CONFLICT, "named first already"),
        ({"address": "127.0.0.1"}, Kind.CONFLICT, "is that of host first"),
        ({"address": ""}, Kind.INVALID, "not an IP address"),
        ({"address": "10.120.4.4"}, Kind.INVALID, "VIP pool"),
        ({"address": "2001:db8::2"}, Kind.INVALID, "reach each other by IPv4"),
        ({"raft_port": 0}, Kind.INVALID, "not a port for its raft"),
        ({"join_port": 70_000}, Kind.INVALID, "not a port for its join"),
        ({"labels": {"": ""}}, Kind.INVALID, "label"),
    ],
)
def test_who_is_refused(tmp_path: Path, changes: dict[str, Any], kind: Kind, words: str) -> None:
    cluster = SmallCluster(tmp_path)
    with pytest.raises(Refused, match=words) as caught:
        plan(cluster, asking(cluster.token(), **changes), keys.new_private_key().public_key())
    assert caught.value.kind is kind


def test_a_voter_is_not_made_a_worker_by_a_token(tmp_path: Path) -> None:
    cluster = SmallCluster(tmp_path)
    request = asking(cluster.token(), name="first", address="127.0.0.1")
    with pytest.raises(Refused, match="first votes in this cluster"):
        plan(cluster, request, cluster.identity.key.public_key())


def test_a_full_host_pool_is_said(tmp_path: Path) -> None:
    cluster = SmallCluster(tmp_path)
    (stored,) = cluster.store.table(objects.Cluster)
    small = objects.Cluster()
    small.CopyFrom(stored)
    (node,) = cluster.store.table(objects.Node)
    # Two blocks fit, of which the first is never given out and the second is the first node's.
    prefix = node.network.block.split("/")[0].rsplit(".", 2)[0]
    small.network.host_pool = f"{prefix}.0.0/23"
    cluster.apply(TransactionBuilder().update(small).build("r" * 26, "test", now_unix_ms()))
    with pytest.raises(Refused, match="no block of addresses is left") as caught:
        plan(cluster, asking(cluster.token()), keys.new_private_key().public_key())
    assert caught.value.kind is Kind.EXHAUSTED


def test_a_host_that_would_lose_a_network_does_not_join(tmp_path: Path) -> None:
    cluster, key = SmallCluster(tmp_path), keys.new_private_key().public_key()

    def reply(*cidrs: str) -> host_pb2.JoinReply:
        routes = [objects.HostRoute(cidr=cidr, device="wg0") for cidr in cidrs]
        about = objects.NodeDescription(feature_level=FEATURE_LEVEL, routes=routes)
        return plan(cluster, asking(cluster.token(), address="192.168.0.2", description=about), key)[1]

    assert not reply("192.168.0.0/16", "10.8.0.0/24").warnings
    (warning,) = reply("10.0.0.0/8").warnings
    assert "part of 10.0.0.0/8 (wg0)" in warning and "10.112.0.0/13" in warning
    with pytest.raises(Refused, match=r"10\.112\.7\.0/24 \(wg0\)") as caught:
        reply("10.112.7.0/24")
    assert caught.value.kind is Kind.CONFLICT


def test_a_token_may_be_for_one_host(tmp_path: Path) -> None:
    cluster = SmallCluster(tmp_path)
    text = cluster.token()
    change_token(cluster, text, objects.JoinToken(uses_max=1))
    first, second = (keys.new_private_key().public_key() for _ in range(2))
    cluster.apply(plan(cluster, asking(text), first)[0].build("r1", "join", now_unix_ms()))
    cluster.apply(plan(cluster, asking(text), first)[0].build("r2", "join", now_unix_ms()))  # the same host again
    with pytest.raises(Refused, match="used up") as refused:
        plan(cluster, asking(text, name="third", address="192.0.2.3"), second)
    assert refused.value.kind is Kind.DENIED


def test_trusted_labels_come_from_the_token_only(tmp_path: Path) -> None:
    cluster, key = SmallCluster(tmp_path), keys.new_private_key().public_key()
    text = cluster.token()
    with pytest.raises(Refused, match="cannot give itself the label"):
        plan(cluster, asking(text, labels={"trusted.zone": "secure"}), key)
    change_token(cluster, text, objects.JoinToken(labels={"trusted.zone": "open", "rack": "7"}))
    cluster.apply(
        plan(cluster, asking(text, labels={"rack": "1", "disk": "ssd"}), key)[0].build("r", "j", now_unix_ms())
    )
    node = cluster.store.get(objects.Node, keys.node_id_of(key))
    assert node is not None
    assert dict(node.meta.labels) == {"trusted.zone": "open", "rack": "7", "disk": "ssd"}
