"""Applies the membership changes that plan.py decides on, and replicates the log to hosts without a vote.

Each change is committed before the next is planned. A host of role voter that has no vote receives the log until it
has seen the newest membership: so one that lost its vote while away learns of it, and one that was dropped in a
recovery follows the current cluster. A voter that lost its disk has forgotten its promises, so its vote is removed
before it gets one again.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

import trio

from daemon.leader.voters.plan import VoterStep, plan_voters, record_voters, voter_nodes
from daemon.leader.writer import Writer
from daemon.node.known_peers import peer_of, voter_peers
from proto import objects_pb2 as objects
from proto.process import beat
from raft.cluster_level import level_of
from raft.member import Member
from raft.settings import Peer
from raft.status import RaftStatus

logger = logging.getLogger(__name__)

CHANGE_TIMEOUT_S = 35.0  # above the time in which a newcomer must catch up (raft/requests.py)
LEARNERS_MAX = 8  # members without a vote that get the log at the same time


class VoterController:
    """Manages Raft membership while this host leads."""

    def __init__(self, member: Member, writer: Writer, now_unix_ms: Callable[[], int], replace_ms: int) -> None:
        self._member = member
        self._writer = writer
        self._now_unix_ms = now_unix_ms
        self._replace_ms = replace_ms
        self._addresses: dict[str, Peer] = {}  # what the log says of a voter's address, as far as this leader wrote it
        self._learners: dict[str, Peer] = {}
        self._seen_membership: dict[str, tuple[str, ...]] = {}  # node id -> the membership that it has seen

    async def work(self) -> float | None:
        """Takes the next step if one is due; see `Loop`. Raises NotServed, Refused, trio.TooSlowError."""
        status = self._member.status()
        nodes = voter_nodes(self._writer.store, status.voters)
        await self._update_learners(status)
        await self._update_addresses(nodes, status)
        if status.lost_logs:
            await self._take_vote_of_lost_disk(status.lost_logs[0])
            return None
        level = level_of(self._writer.store)
        step = plan_voters(nodes, status.voters, status.leader_id or "", self._now_unix_ms(), self._replace_ms, level)
        if step is not None:
            await self._change(step)
        voters = self._member.status().voters
        await self._writer.commit(lambda draft: record_voters(draft, voters))
        in_touch = all(peer.connected and peer.lag_entries == 0 for peer in status.peers)
        ready = all(node.state == objects.NODE_STATE_READY for node in nodes if node.meta.id in voters)
        return beat.until_idle_beat_s() if step is None and in_touch and ready and not self._learners else None

    async def _take_vote_of_lost_disk(self, node_id: str) -> None:
        """Removes the vote of a host that lost its log. It can get a vote again like any newcomer."""
        logger.warning("voters: %s has lost its state: its vote is taken until it has caught up", node_id)
        with trio.fail_after(CHANGE_TIMEOUT_S):
            await self._member.remove_voter(node_id)
        self._seen_membership.pop(node_id, None)

    async def _change(self, step: VoterStep) -> None:
        logger.info("voters: %s", step.message)
        with trio.fail_after(CHANGE_TIMEOUT_S):
            if step.add is not None:
                self._learners.pop(step.add.meta.id, None)
                await self._member.add_voter(peer_of(step.add))
            if step.remove:
                await self._member.remove_voter(step.remove)
            if step.hand_over:
                await self._member.transfer_leadership(step.hand_over)

    async def _update_addresses(self, nodes: list[objects.Node], status: RaftStatus) -> None:
        """Updates the membership for each voter whose address has changed."""
        for node in nodes:
            peer = peer_of(node)
            if node.meta.id in status.voters and node.address and self._addresses.get(node.meta.id) != peer:
                with trio.fail_after(CHANGE_TIMEOUT_S):
                    await self._member.add_voter(peer)
                self._addresses[node.meta.id] = peer

    async def _update_learners(self, status: RaftStatus) -> None:
        """Replicates the log to hosts of role voter that have no vote, a few at a time, until they have caught up."""
        lag = {peer.node_id: peer.lag_entries for peer in status.peers}
        wanted = {
            node_id: peer for node_id, peer in voter_peers(self._writer.store).items() if node_id not in status.voters
        }
        for node_id in list(self._learners):
            if node_id not in wanted or lag.get(node_id) == 0:
                peer = self._learners.pop(node_id)
                if node_id in wanted:
                    self._seen_membership[node_id] = status.voters
                await self._member.follow(peer, wanted=False)
        for node_id, peer in wanted.items():
            if self._seen_membership.get(node_id) == status.voters or self._learners.get(node_id) == peer:
                continue
            if len(self._learners) < LEARNERS_MAX:
                self._learners[node_id] = peer
                await self._member.follow(peer, wanted=True)
