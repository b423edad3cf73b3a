"""Takes this host out of its cluster: the leader removes it, or the cluster ends if it is the only host.

`Parts` holds the host's running components. A *copy* is a cloned machine that has another host's identity.
"""

from __future__ import annotations

import logging

import grpc
import trio

from daemon.agent.session.connection import LeaderConnection
from daemon.leader.context import VoterContext
from daemon.monitoring.doctor.raft_status import hand_over
from daemon.node.errors import Kind, Refused
from daemon.node.host.state_advice import state_advice
from daemon.node.rpc.errors import refusal
from daemon.server.assembly.parts import Parts
from daemon.server.local.lost_state import lacks_state, require_no_other_state
from proto import leaving_pb2 as leaving
from proto import objects_pb2 as objects
from proto.process import damaged
from proto.process.grpc_trio import call
from raft.store import Store
from spec.formatting import plural
from spec.volumes.trash import is_listed

logger = logging.getLogger(__name__)

LEADER_S_MAX = 20.0  # to find a leader, including a transfer of leadership from this host
ATTEMPT_S_MAX = 8.0  # per request; removing a voter takes an additional Raft membership change
SESSION_S_MAX = 5.0  # how long to wait for the leader to accept or refuse this host's connection
REMOVED_S_MAX = 15.0  # until the leader's notice of the removal arrives
_PAUSE_S = 0.2
WAS_A_COPY = "It was a copy of another host, which stays in the cluster."


async def ask_to_leave(parts: Parts, request: leaving.LeaveRequest) -> str:
    """Starts leaving the cluster, and returns a message for the user. Raises Refused if nothing was changed."""
    voter = parts.voter
    if voter is not None and len(voter.store.table(objects.Node)) == 1:
        if not request.force:
            _check_empty(voter.store)
        parts.agent.removed()
        return "It was the whole cluster, which has ended."
    if voter is not None and lacks_state(parts) and not parts.link.connection.connected:
        return await _leave_without_state(parts, voter, request)
    problem = "no leader is known"
    transfer_error: Refused | None = None
    with trio.move_on_after(LEADER_S_MAX):
        while True:
            if await _is_copy(parts.link.connection):  # the leader would remove the other machine
                parts.agent.removed()
                return WAS_A_COPY
            if parts.agent.removed_from_cluster.is_set():  # it was removed, but the reply to the request was lost
                return f"{parts.identity.membership.node_name} was removed."
            if voter is not None and voter.leadership.current is not None:
                transfer_error = await _transfer_leadership(voter)
            try:
                message = await _request_removal(parts, request)
            except Refused as refused:
                if refused.kind is not Kind.UNAVAILABLE:
                    raise
                problem = refused.message
            else:
                with trio.move_on_after(REMOVED_S_MAX):
                    await parts.agent.removed_from_cluster.wait()
                parts.agent.removed()
                return message
            await trio.sleep(_PAUSE_S)
    if transfer_error is not None and voter is not None and voter.member.status().leads_alone:
        raise transfer_error
    # Once Raft has stopped, as on a full disk, it lists no voters. This host is then assumed to have a vote.
    has_vote = voter is not None and (voter.has_vote or not voter.member.status().voters)
    if not has_vote and request.force:
        parts.agent.removed()
        name = parts.identity.membership.node_name
        return f"No leader answered. If the cluster still lists the host, run `fairway host rm {name}` there."
    remedy = "To leave without telling the cluster, add --force"
    if has_vote:
        remedy = (
            "If the others are gone for good, `fairway raft recover` makes this host a cluster of its own, "
            "which can be left"
        )
    raise Refused(
        f"no leader answers that could remove this host from the cluster ({problem}). {remedy}", Kind.UNAVAILABLE
    )


async def _is_copy(connection: LeaderConnection) -> bool:
    """Returns whether the leader refuses this host as a clone of another, after giving it time to answer."""
    with trio.move_on_after(SESSION_S_MAX):
        while not (connection.connected or connection.is_copy):  # noqa: ASYNC110 the connection has no event for it
            await trio.sleep(_PAUSE_S)
    return connection.is_copy


async def _leave_without_state(parts: Parts, voter: VoterContext, request: leaving.LeaveRequest) -> str:
    await require_no_other_state(parts, "leave")
    status = voter.member.status()
    if not request.force:
        advice = state_advice(status, parts.identity, parts.view)
        raise Refused(f"this host has lost the cluster's state; {advice}", Kind.NOT_POSSIBLE)
    if status.damaged:
        await trio.to_thread.run_sync(damaged.set_aside, parts.config.host.state_folder / "raft")
    parts.agent.removed()
    return "It had lost the cluster's state, so no other host was told. Its volumes stay."


async def _transfer_leadership(voter: VoterContext) -> Refused | None:
    """Transfers leadership. If that fails but a retry may work, returns the error. Otherwise it raises Refused."""
    try:
        await hand_over(voter)
    except Refused as refused:
        if refused.kind is not Kind.UNAVAILABLE and len(voter.member.status().voters) == 1:
            raise
        logger.info("%s; trying again", refused.message)
        return refused
    return None


async def _request_removal(parts: Parts, request: leaving.LeaveRequest) -> str:
    """Asks the leader to remove this host. Raises Refused, with UNAVAILABLE if there is no leader now."""
    leader = parts.link.connection.leader
    if leader is None or leader.node_id == parts.identity.node_id:
        raise Refused(parts.link.connection.error or "no leader is known", Kind.UNAVAILABLE)
    try:
        host = parts.peers.host(leader.node_id, leader.address, leader.api_port)
        reply: leaving.LeaveReply = await call(host.LeaveCluster(request, timeout=ATTEMPT_S_MAX))  # type: ignore[arg-type]
    except grpc.aio.AioRpcError as error:
        if error.code() == grpc.StatusCode.DEADLINE_EXCEEDED:
            raise Refused(f"{leader.address} does not answer", Kind.UNAVAILABLE) from error
        if error.code() == grpc.StatusCode.UNIMPLEMENTED:
            name = parts.identity.membership.node_name
            raise Refused(f"the leader runs an older version: use `fairway host rm {name}` on a voter") from error
        raise refusal(error, "leave the cluster") from error
    return str(reply.message)


def _check_empty(store: Store) -> None:
    apps = len(store.table(objects.App))
    volumes = len(store.table(objects.Volume).where(is_listed))
    if apps or volumes:
        contents = f"{plural(apps, 'app')} and {plural(volumes, 'volume')}"
        raise Refused(
            f"this host is the whole cluster, and {contents} would end with it; remove them first "
            "(`fairway rm APP --volumes`), or give them up with --force",
            Kind.NOT_POSSIBLE,
        )
