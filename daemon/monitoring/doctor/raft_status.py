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


async def hand_over(context: VoterContext, wanted: objects.Node | None = None) -> str:
    """Transfers leadership to `wanted` or any other voter, and returns its node id. Raises Refused on failure.

    The only voter gives its vote away too.
    """
    if (wanted is None or has_voter_role(wanted)) and (successor := await context.leading().voters.move_vote(wanted)):
        return successor
    await wait_connected(context.member, wanted.meta.id if wanted is not None else "")
    status = context.member.status()
    others = {peer.node_id: peer for peer in status.peers if peer.node_id in status.voters}
    if wanted is None:
        message = f"{context.node_name(context.identity.node_id)} goes on leading: no other voter took over"
    elif wanted.meta.id not in others:
        raise Refused(f"{wanted.meta.name} has no vote, so it cannot lead: `fairway raft status`", Kind.NOT_POSSIBLE)
    elif not others[wanted.meta.id].connected:
        raise Refused(f"{wanted.meta.name} cannot lead: it is not connected to the leader", Kind.NOT_POSSIBLE)
    else:
        message = f"{wanted.meta.name} did not take over; see the leader's log, and try again"
    leader = await context.leadership.hand_over(wanted.meta.id if wanted is not None else "")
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
            meant = [peer for peer in status.peers if peer.node_id in status.voters and node_id in ("", peer.node_id)]
            if not meant or any(peer.connected for peer in meant):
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
    """Handles Raft requests. The status works on any voter even without a majority, when it is needed most."""

    async def raft_status(self, _request: control.RaftStatusRequest, context: Call) -> control.RaftStatusReply:
        return await ask_voters(context, context.store.table(objects.Node))

    async def transfer_leadership(
        self, request: control.TransferLeadershipRequest, context: Call
    ) -> control.TransferLeadershipReply:
        context.leading()
        store = await context.current_store()
        wanted = lookup.find_node(store, request.node) if request.node else None
        await context.audit()
        here = context.node_name(context.identity.node_id)
        if wanted is None or wanted.meta.id != context.identity.node_id:
            there = await hand_over(context, wanted)
            return control.TransferLeadershipReply(leader_name=context.node_name(there), former_name=here)
        return control.TransferLeadershipReply(leader_name=here, former_name=here)


async def ask_voters(context: VoterContext, known: Iterable[objects.Node]) -> control.RaftStatusReply:
    """Collects the voters' Raft status. `known` lists all nodes, since a host outside consensus has an empty store."""
    own = local_raft_status(context.member)
    nodes = [node for node in known if node.role == objects.NODE_ROLE_VOTER or node.meta.id in own.voters]
    answers: dict[str, host.RaftMember | str] = {context.identity.node_id: own}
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
        silent = error.code() in (grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.UNAVAILABLE)
        where = f"does not answer at {host_port_text(node.address, node.api_port)}"
        answers[node.meta.id] = where if silent else error.details() or error.code().name.lower()
