"""Builds and plans requests to join."""

from __future__ import annotations

from typing import Any

from daemon.node.identity import keys, tokens
from daemon.operations.join.plan import plan_join
from daemon.state.allocator import LeasePool
from daemon.state.draft import Draft
from net.addresses import tunnel_mac
from proto import host_pb2
from proto import objects_pb2 as objects
from proto.rules.levels import FEATURE_LEVEL
from raft.transaction import TransactionBuilder
from tests.daemon.plans import run_plan
from tests.daemon.small_cluster import SmallCluster, now_unix_ms

EXPIRES = 1_900_000_000_000


def asking(token: str, **changes: Any) -> host_pb2.JoinRequest:
    parsed = tokens.parse(token)
    said: dict[str, Any] = {
        "token_id": parsed.token_id,
        "token_secret": parsed.secret,
        "name": "second",
        "address": "192.0.2.2",
        "api_port": 1,
        "raft_port": 2,
        "join_port": 3,
        "description": objects.NodeDescription(feature_level=FEATURE_LEVEL),
    }
    return host_pb2.JoinRequest(**(said | changes))


def plan(
    cluster: SmallCluster, request: host_pb2.JoinRequest, key: keys.PublicKey, now: int | None = None
) -> tuple[TransactionBuilder, host_pb2.JoinReply]:
    reply, builder = run_plan(
        plan_join,
        Draft(cluster.store, now if now is not None else now_unix_ms(), str),
        request,
        key,
        LeasePool(cluster.store),
        tunnel_mac,
        lambda _: (b"signed", EXPIRES),
        b"k" * 32,
    )
    return builder, reply


def change_token(cluster: SmallCluster, text: str, changes: objects.JoinToken) -> None:
    token = objects.JoinToken()
    token.CopyFrom(cluster.store.get(objects.JoinToken, tokens.parse(text).token_id))  # type: ignore[arg-type]
    token.MergeFrom(changes)
    cluster.apply(TransactionBuilder().update(token).build("change", "test", now_unix_ms()))
