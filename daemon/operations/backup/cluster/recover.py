"""Plans and performs the recovery in which a host that survived the loss of a majority becomes the only voter."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import grpc
import trio

from daemon.leader.context import VoterContext
from daemon.leader.voters.plan import voter_nodes
from daemon.node.errors import Kind, Refused
from daemon.node.host.state_advice import state_advice, with_advice
from daemon.node.host.view import HostView
from daemon.operations.backup.cluster.recovery_summary import recover_plan, require_best_survivor
from daemon.state.tenants import name_in_cluster
from proto import control_pb2 as control
from proto import host_pb2 as host
from proto import objects_pb2 as objects
from proto.process import clock
from proto.process.grpc_trio import call
from raft.errors import MemberFault
from raft.recovery import StoredMember, keep_copy, read_member, start_new_log
from raft.settings import Peer
from spec.formatting import names_text

logger = logging.getLogger(__name__)

ASK_TIMEOUT_S = 2.0


@dataclass(frozen=True)
class Survivor:
    """Holds what is needed to continue as the only voter once the Raft member has stopped."""

    folder: Path
    me: Peer  # this host as a Raft peer
    kept: Path  # the folder that gets a copy of the old state
    now_unix_ms: int

    def become_sole_voter(self, last_index: int) -> None:
        """Copies the old state, then makes this member the only voter.

        `last_index` is the last log index in the plan that the operator confirmed. Raises Refused if the log has grown
        since then. Also raises MemberFault and OSError.
        """
        member = read_member(self.folder)
        if last_index not in (0, member.last_index):
            raise Refused(
                f"not recovered: this host's log has grown from entry {last_index} to {member.last_index} since the "
                "plan was shown; look at `fairway raft recover --plan` again",
                Kind.CONFLICT,
            )
        keep_copy(self.folder, self.kept)
        start_new_log(self.folder, self.me, member.store, member.last_index, member.term, self.now_unix_ms)
        logger.warning("this member goes on as the only voter; the state as it was is in %s", self.kept)


def survivor(context: VoterContext, now_unix_ms: int) -> Survivor:
    """Returns the Survivor for this host."""
    state_folder = context.config.host.state_folder
    settings = context.member.settings
    local_peer = Peer(settings.node_id, settings.advertise_address or settings.listen_address, settings.port)
    return Survivor(
        state_folder / "raft", local_peer, state_folder / f"raft.before-recovery-{now_unix_ms}", now_unix_ms
    )


async def plan_recovery(context: VoterContext, view: HostView) -> control.DisasterPlan:
    """Reads this member's state and queries the other voters. Raises Refused if it must not become the only voter."""
    status = context.member.status()
    try:
        stored_member = await trio.to_thread.run_sync(read_member, context.config.host.state_folder / "raft")
    except MemberFault as error:
        advice = with_advice(str(error), state_advice(status, context.identity, view))
        raise Refused(f"cannot recover: {advice}", Kind.NOT_POSSIBLE) from error
    answers = await _query_other_voters(context, stored_member)
    local_id = context.identity.node_id
    leader_silence_ms = int((clock.monotonic_s() - status.last_leader_heard) * 1000) if status.last_leader_heard else -1
    if status.damaged and [peer.node_id for peer in stored_member.membership] == [local_id]:
        return _sole_voter_plan(stored_member, status.error)
    # A voter that has lost its Raft log and started an empty one is up, but does not count towards a majority.
    answers = {node_id: answer for node_id, answer in answers.items() if not has_new_log(node_id, answer)}
    plan = recover_plan(stored_member, local_id, answers, leader_silence_ms)
    names = {node.meta.id: node.meta.name for node in stored_member.store.table(objects.Node)}
    require_best_survivor(stored_member, answers, names)
    plan.lost.extend(_lag_warnings(stored_member, view))
    return plan


def _lag_warnings(stored_member: StoredMember, view: HostView) -> Iterator[str]:
    """Compares the state with what the leader has last told this host, which came by another connection."""
    store = stored_member.store
    if view.revision > store.revision:
        yield f"This host's copy is behind: the leader was at revision {view.revision} or later."
    if unknown := sorted(name_in_cluster(task) for task in view.tasks if store.get(objects.Task, task.meta.id) is None):
        yield f"Tasks on this host that the copy does not know, which are stopped: {names_text(unknown, 'tasks')}."


def has_new_log(node_id: str, answer: host.RaftMember) -> bool:
    return answer.role == "learner" and (not answer.voters or node_id in answer.voters)


def _sole_voter_plan(stored_member: StoredMember, damage: str) -> control.DisasterPlan:
    """Returns the plan for a cluster's only voter whose disk has lost the last writes to the Raft log."""
    return control.DisasterPlan(
        revision=stored_member.store.revision,
        last_index=stored_member.last_index,
        kept=[f"This host's state up to revision {stored_member.store.revision}, and the data of all volumes."],
        lost=[f"All later changes ({damage}). A backup may be newer: `fairway backup verify` shows its revision."],
        next=["Deploy again what was changed since. `fairway doctor` names data of volumes that the state lacks."],
    )


async def _query_other_voters(context: VoterContext, stored_member: StoredMember) -> dict[str, host.RaftMember]:
    answers: dict[str, host.RaftMember] = {}

    async def ask(node: objects.Node) -> None:
        stub = context.host(node)
        try:
            answers[node.meta.id] = await call(
                stub.ReadRaft(host.ReadRaftRequest(), timeout=ASK_TIMEOUT_S)  # type: ignore[arg-type]
            )
        except grpc.aio.AioRpcError as error:
            logger.info("%s does not answer: %s", node.meta.name, error.details())

    async with trio.open_nursery() as nursery:
        for node in voter_nodes(stored_member.store, [peer.node_id for peer in stored_member.membership]):
            if node.meta.id != context.identity.node_id:
                nursery.start_soon(ask, node)
    return answers
