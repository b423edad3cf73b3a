"""Reports Raft status and transfers leadership. Each voter answers for itself and asks the others."""

from __future__ import annotations

from collections.abc import Iterable

import grpc
import trio

from daemon.access.call import Call
from daemon.leader.context import VoterContext
from daemon.monitoring.doctor.raft_status_plan import raft_status
from daemon.node.errors import Kind, Refused
from daemon.node.known_peers import has_voter_role
from daemon.state import lookup
from proto import control_pb2 as control
from proto import host_pb2 as host
from proto import objects_pb2 as objects
from proto.process.grpc_trio import call
from proto.rules.addresses import host_port_text
from raft.member import Member

ASK_TIMEOUT_S = 1.0
CONNECTED_S_MAX = 5.0  # the leader dials a voter that has restarted once a second
POLL_INTERVAL_S = 0.05


async def hand_over(context: VoterContext, target: objects.Node | None = None) -> str:
    """Transfers leadership to `target` or any other voter, and returns its node id. Raises Refused on failure.

    If this host is the only voter, it transfers its vote as well.
    """
    if (target is None or has_voter_role(target)) and (successor := await context.leading().voters.move_vote(target)):
        return successor
    await wait_connected(context.member, target.meta.id if target is not None else "")
    status = context.member.status()
    others = {peer.node_id: peer for peer in status.peers if peer.node_id in status.voters}
    if target is None:
        message = f"{context.node_name(context.identity.node_id)} goes on leading: no other voter took over"
    elif target.meta.id not in others:
        raise Refused(f"{target.meta.name} has no vote, so it cannot lead: `fairway raft status`", Kind.NOT_POSSIBLE)
    elif not others[target.meta.id].connected:
        raise Refused(f"{target.meta.name} cannot lead: it is not connected to the leader", Kind.NOT_POSSIBLE)
    else:
        message = f"{target.meta.name} did not take over; see the leader's log, and try again"
    leader = await context.leadership.hand_over(target.meta.id if target is not None else "")
    if not leader:
        raise Refused(message, Kind.NOT_POSSIBLE)
    return leader


async def wait_connected(member: Member, node_id: str) -> None:
    """Waits up to CONNECTED_S_MAX until that voter is connected, or any other if `node_id` is empty.

    Returns at once if there is no such voter.
    """
    with trio.move_on_after(CONNECTED_S_MAX):
        while True:
            status = member.status()
            candidates = [
                peer for peer in status.peers if peer.node_id in status.voters and node_id in ("", peer.node_id)
            ]
            if not candidates or any(peer.connected for peer in candidates):
                return
            await trio.sleep(POLL_INTERVAL_S)


def local_raft_status(member: Member) -> host.RaftMember:
    """Returns this host's current Raft status."""
    status = member.status()
    return host.RaftMember(
        role=status.role,
        term=status.term,
        leader_id=status.leader_id or "",
        commit_index=status.commit_index,
        applied_revision=max(status.applied_revision, member.store.revision),  # the status lags behind the store
        quorum=status.quorum,
        voters=status.voters,
        peers=[
            host.RaftPeer(
                node_id=peer.node_id,
                last_heard_ms=peer.last_heard_ms,
                lag_entries=peer.lag_entries,
                connected=peer.connected,
            )
            for peer in status.peers
        ],
        error=status.error,
        disk_full=status.disk_full,
    )


class ControlRaft:
    """Handles the API's Raft requests. Any voter can report the status, even without a majority."""

    async def raft_status(self, _request: control.RaftStatusRequest, context: Call) -> control.RaftStatusReply:
        return await ask_voters(context, context.store.table(objects.Node))

    async def transfer_leadership(
        self, request: control.TransferLeadershipRequest, context: Call
    ) -> control.TransferLeadershipReply:
        context.leading()
        store = await context.current_store()
        target = lookup.find_node(store, request.node) if request.node else None
        await context.audit()
        local_name = context.node_name(context.identity.node_id)
        if target is None or target.meta.id != context.identity.node_id:
            new_leader_id = await hand_over(context, target)
            return control.TransferLeadershipReply(leader_name=context.node_name(new_leader_id), former_name=local_name)
        return control.TransferLeadershipReply(leader_name=local_name, former_name=local_name)


async def ask_voters(context: VoterContext, all_nodes: Iterable[objects.Node]) -> control.RaftStatusReply:
    """Collects the voters' Raft status.

    The caller passes `all_nodes`, since the store is empty on a host that takes no part in consensus.
    """
    local_status = local_raft_status(context.member)
    nodes = [node for node in all_nodes if node.role == objects.NODE_ROLE_VOTER or node.meta.id in local_status.voters]
    answers: dict[str, host.RaftMember | str] = {context.identity.node_id: local_status}
    async with trio.open_nursery() as nursery:
        for node in nodes:
            if node.meta.id != context.identity.node_id:
                nursery.start_soon(_ask, context, node, answers)
    return raft_status(nodes, answers, context.identity.node_id)


async def _ask(context: VoterContext, node: objects.Node, answers: dict[str, host.RaftMember | str]) -> None:
    stub = context.host(node)
    try:
        answers[node.meta.id] = await call(
            stub.ReadRaft(host.ReadRaftRequest(), timeout=ASK_TIMEOUT_S)  # type: ignore[arg-type]
        )
    except grpc.aio.AioRpcError as error:
        is_unreachable = error.code() in (grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.UNAVAILABLE)
        no_answer_message = f"does not answer at {host_port_text(node.address, node.api_port)}"
        answers[node.meta.id] = no_answer_message if is_unreachable else error.details() or error.code().name.lower()
