"""Lets root on a voter regain access to the cluster.

The voter signs an admin certificate by itself. It asks the leader to store the admin's account, and keeps retrying
until that succeeds. A context is the addresses and credentials with which a client reaches the cluster.
"""

from __future__ import annotations

import contextlib

import grpc
import trio

from daemon.leader.context import VoterContext
from daemon.node.errors import Kind, Refused
from daemon.node.identity import new_admins
from daemon.node.identity.authority import cluster_of, open_newest_authority
from daemon.node.identity.host_port import voter_addresses
from daemon.node.identity.keys import requested_key
from daemon.node.rpc.caller import CALLER_KEY, LOCAL_ROOT
from daemon.node.rpc.errors import refusal
from daemon.node.rpc.relay import relay
from daemon.node.rpc.service import CONTROL, Method
from proto.contexts_pb2 import CreateContextReply, CreateContextRequest, RecordAdminRequest
from proto.formats.authorities import all_fingerprints, bundle_of, ca_fingerprint
from proto.process import clock, ticker
from proto.rules.levels import ACCESS_LEVEL
from raft.cluster_level import feature_level_of

RECORD_S_MAX = 3.0
POLL_INTERVAL_S = 10.0
_RECORD_ADMIN = Method.of(CONTROL.methods_by_name["RecordAdmin"])


async def create_context(voter: VoterContext, request: CreateContextRequest) -> CreateContextReply:
    """Issues an admin certificate, even without a leader. Raises Refused."""
    try:
        key = requested_key(request.request_pem)
    except ValueError as error:
        raise Refused(f"cannot create a context: {error}") from error
    identity = voter.identity
    cluster = cluster_of(voter.store)
    now_unix_ms = clock.unix_ms()
    authority = open_newest_authority(cluster, identity.cluster_key)
    if ca_fingerprint(identity.ca_certificate) not in all_fingerprints(cluster):
        raise Refused(
            "this host's copy of the state is older than the cluster's CA; run the command on a host that votes "
            "(`fairway raft status`)",
            Kind.NOT_POSSIBLE,
        )
    name = new_admins.admin_name(request.label or identity.membership.node_name)
    reply = CreateContextReply(
        admin=name,
        certificate_pem=authority.sign_operator(key, cluster.meta.id, name, now_unix_ms),
        ca_pem=identity.ca_pem if identity.ca_certificate == authority.certificate else bundle_of(cluster),
        cluster_id=cluster.meta.id,
        cluster_name=cluster.meta.name,
        voter_addresses=voter_addresses(voter.store),
    )
    admin = await trio.to_thread.run_sync(new_admins.remember, identity, name, key, now_unix_ms)
    try:
        await _record(voter, admin)
    except Refused as refused:
        reply.not_recorded = refused.message
    return reply


async def record_new_admins(voter: VoterContext) -> None:
    while True:
        await ticker.sleep(POLL_INTERVAL_S)
        with contextlib.suppress(Refused):
            for admin in new_admins.unrecorded(voter.identity):
                await _record(voter, admin)


async def _record(voter: VoterContext, admin: RecordAdminRequest) -> None:
    """Records the admin through the control API as root, so that it is audited like any call. Raises Refused."""
    if feature_level_of(voter.store) < ACCESS_LEVEL:
        raise Refused("some hosts run an older build", Kind.NOT_POSSIBLE)
    if (leader := voter.leader()) is None:
        raise Refused("the cluster has no leader", Kind.UNAVAILABLE)
    channel = voter.peers.channel(leader.node_id, leader.address, leader.api_port)
    try:
        await relay(channel, _RECORD_ADMIN, admin, metadata=((CALLER_KEY, LOCAL_ROOT.actor),), timeout=RECORD_S_MAX)
    except grpc.aio.AioRpcError as error:
        raise refusal(error, "the leader does not answer") from error
    await trio.to_thread.run_sync(new_admins.forget, voter.identity, admin.name)
