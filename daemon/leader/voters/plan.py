"""Plans the next change of who votes and who leads. Pure.

An even number of voters survives no more losses than the odd number below it and is slower, so the target is the
largest of 1, 3 and 5 that the hosts of role voter allow. The rules, in order:

- a host that was removed loses its vote;
- a leader whose host is drained hands over, so that its restart costs no election;
- growing from one to three passes through two, and only begins when both newcomers are up;
- a voter that is down for longer than the limit is *gone*, and is replaced: the newcomer is added first and must catch
  up, then the old voter is removed;
- five voters of which two are gone become three, which can lose one again; three never become one automatically,
  because two copies of the state are better than one;
- voters move if zones are uneven by two or more;
- a host that does not receive the log counts as down, so that it blocks no other newcomer;
- the only voter, once drained, gives an active host a vote and hands over to it. The new leader then finds two voters
  where one is enough, and removes the other. After an interruption, any leader does so, which ends or undoes the move;
- a host that *lent* the only vote, that is, handed it over for a reboot, gets it back, so that operators know which
  host the cluster needs.

Each step is committed before the next is planned.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Iterable
from dataclasses import dataclass

from daemon.leader.feature_level.plan import supported_level
from daemon.leader.voters.successor import is_temporarily_away, vote_successor
from daemon.node.errors import Refused
from daemon.state.draft import Draft
from daemon.state.redundancy import REDUNDANT_VOTERS_MIN
from proto import objects_pb2 as objects
from proto.rules.levels import PATCHING_LEVEL
from proto.rules.voters import wanted_count
from raft.cluster_level import feature_level_of
from raft.store import Store

ZONE_LABEL = "zone"
LENDER_READY_MS_MIN = 60_000  # how long a host that lent its vote must be ready before it gets it back


@dataclass(frozen=True)
class VoterStep:
    """Describes one change: adding a voter, removing one, or transferring the leadership.

    Moving the single vote is an addition and a transfer in one step.
    """

    message: str
    add: objects.Node | None = None
    remove: str = ""  # node id
    hand_over: str = ""  # node id


def plan_voters(
    nodes: Iterable[objects.Node],
    voters: Iterable[str],
    leader_id: str,
    now_unix_ms: int,
    replace_ms: int,
    level: int = 1,
    stalled: Container[str] = (),
) -> VoterStep | None:
    """Returns the next step, or None if none is needed.

    `voters`: node ids of the committed membership. `replace_ms`: how long a voter may be down. `level`: the
    cluster's feature level; a host whose build supports less gets no vote. `stalled`: node ids of the hosts
    without a vote that do not receive the log.
    """
    voter_ids = sorted(voters)
    nodes_by_id = {node.meta.id: node for node in nodes if node.meta.id in voter_ids or node.meta.id not in stalled}
    for node_id in voter_ids:
        if node_id not in nodes_by_id:
            return VoterStep(f"{node_id} was removed from the cluster and loses its vote", remove=node_id)
    hand_over_step = _hand_over(nodes_by_id, voter_ids, leader_id)
    if hand_over_step is not None:
        return hand_over_step
    plan = _Plan(nodes_by_id, voter_ids, leader_id, now_unix_ms - replace_ms, level)
    return plan.grow() or plan.shrink() or plan.replace() or plan.spread() or plan.move_vote(now_unix_ms)


def vote_move(leader: objects.Node, successor: objects.Node) -> VoterStep:
    """Returns the step that moves the single vote, and the leadership with it."""
    message = f"{successor.meta.name} takes the only vote from {leader.meta.name}"
    return VoterStep(message, add=successor, hand_over=successor.meta.id)


class _Plan:
    """Classifies the candidates, and proposes each kind of step."""

    def __init__(
        self,
        nodes_by_id: dict[str, objects.Node],
        voter_ids: list[str],
        leader_id: str,
        gone_before_unix_ms: int,
        level: int,
    ) -> None:
        self._nodes = nodes_by_id
        self._voter_ids = voter_ids
        self._leader_id = leader_id
        self._level = level
        candidates = [
            node
            for node in nodes_by_id.values()
            if node.role == objects.NODE_ROLE_VOTER and supported_level(node.description) >= level
        ]
        self._newcomers = [node for node in candidates if node.meta.id not in voter_ids and _is_up(node)]
        self._gone_ids = [node_id for node_id in voter_ids if _is_gone(nodes_by_id[node_id], gone_before_unix_ms)]
        self._zones = Counter(_zone(nodes_by_id[node_id]) for node_id in voter_ids)
        count_with_all = wanted_count(len(voter_ids) + len(self._newcomers))
        count_without_gone = wanted_count(len(voter_ids) - len(self._gone_ids) + len(self._newcomers))
        if len(voter_ids) == 1 or (len(voter_ids) == count_with_all == 5 and len(self._gone_ids) == 1):
            self._target_count = count_with_all
        else:
            self._target_count = max(count_without_gone, min(count_with_all, 3))

    def grow(self) -> VoterStep | None:
        if len(self._voter_ids) >= self._target_count or not self._newcomers:
            return None
        newcomer = self._best_newcomer()
        return VoterStep(f"{newcomer.meta.name} gets a vote", add=newcomer)

    def shrink(self) -> VoterStep | None:
        others = [node_id for node_id in self._voter_ids if node_id != self._leader_id]
        if len(self._voter_ids) <= max(self._target_count, 1) or not others:
            return None
        removed_id = max(others, key=self._removal_rank)
        name = self._nodes[removed_id].meta.name
        reason = "it is gone" if removed_id in self._gone_ids else f"{self._target_count} are enough"
        return VoterStep(f"{name} loses its vote: {reason}", remove=removed_id)

    def replace(self) -> VoterStep | None:
        if not self._gone_ids or not self._newcomers:
            return None
        newcomer = self._best_newcomer()
        gone_name = self._nodes[self._gone_ids[0]].meta.name
        return VoterStep(f"{newcomer.meta.name} gets a vote in place of {gone_name}, which is gone", add=newcomer)

    def spread(self) -> VoterStep | None:
        """Adds a voter if the most crowded zone has at least two more voters than the newcomer's."""
        if not self._newcomers or len(self._voter_ids) < 3:
            return None
        newcomer = self._best_newcomer()
        largest_zone_count = max(self._zones.values())
        if self._zones[_zone(newcomer)] + 2 > largest_zone_count:
            return None
        return VoterStep(f"{newcomer.meta.name} gets a vote, for zone {_zone(newcomer)} has too few", add=newcomer)

    def move_vote(self, now_unix_ms: int) -> VoterStep | None:
        """Moves the vote of the only voter if that host is drained, or if the host that lent it is back."""
        if self._voter_ids != [self._leader_id]:
            return None
        leader = self._nodes[self._leader_id]
        candidates = list(self._nodes.values())
        if leader.availability != objects.AVAILABILITY_DRAINING:
            ready_by_unix_ms = now_unix_ms - LENDER_READY_MS_MIN
            candidates = [
                node for node in candidates if node.lent_vote and node.state_since_unix_ms <= ready_by_unix_ms
            ]
        try:
            return vote_move(leader, vote_successor(leader, candidates, active_only=True, level=self._level))
        except Refused:
            return None

    def _best_newcomer(self) -> objects.Node:
        """Returns the best candidate: not draining, then from the zone with the fewest voters, then the oldest."""
        return min(
            self._newcomers,
            key=lambda node: (
                node.availability == objects.AVAILABILITY_DRAINING,
                self._zones[_zone(node)],
                node.meta.created_unix_ms,
                node.meta.id,
            ),
        )

    def _removal_rank(self, node_id: str) -> tuple[bool, bool, int, bool, str]:
        node = self._nodes[node_id]
        draining = node.availability == objects.AVAILABILITY_DRAINING
        return (node_id in self._gone_ids, not _is_up(node), self._zones[_zone(node)], draining, node_id)


def _hand_over(nodes_by_id: dict[str, objects.Node], voter_ids: list[str], leader_id: str) -> VoterStep | None:
    leader = nodes_by_id.get(leader_id)
    if leader is None or leader.availability != objects.AVAILABILITY_DRAINING:
        return None
    for node_id in voter_ids:
        node = nodes_by_id[node_id]
        if node_id != leader_id and _is_up(node) and node.availability == objects.AVAILABILITY_ACTIVE:
            return VoterStep(f"{leader.meta.name} is drained: {node.meta.name} is to lead", hand_over=node_id)
    return None


def _is_up(node: objects.Node) -> bool:
    return node.state == objects.NODE_STATE_READY


def _is_gone(node: objects.Node, gone_before_unix_ms: int) -> bool:
    return node.state == objects.NODE_STATE_DOWN and node.state_since_unix_ms <= gone_before_unix_ms


def _zone(node: objects.Node) -> str:
    """Returns the host's zone. A host without the label is a zone of its own."""
    return node.meta.labels.get(ZONE_LABEL, "") or f"host {node.meta.id}"


def voter_nodes(store: Store, voters: Iterable[str]) -> list[objects.Node]:
    """Returns the nodes that vote, may vote, or are recorded as voters."""
    table = store.table(objects.Node)
    return [
        *table.where(_is_voter_node),
        *(node for node in map(table.get, voters) if node and not _is_voter_node(node)),
    ]


def _is_voter_node(node: objects.Node) -> bool:
    return node.voter or node.role == objects.NODE_ROLE_VOTER


def record_voters(draft: Draft, voters: Iterable[str]) -> None:
    """Sets `voter` on every node on which it differs from the membership, and clears outdated `lent_vote`."""
    voter_ids = set(voters)
    for node in voter_nodes(draft.store, sorted(voter_ids)):
        if node.voter != (node.meta.id in voter_ids):
            updated_node = draft.edit(node)
            updated_node.voter = node.meta.id in voter_ids
        if node.lent_vote and (voter_ids == {node.meta.id} or len(voter_ids) >= REDUNDANT_VOTERS_MIN):
            draft.edit(node).lent_vote = False


def record_loan(draft: Draft, node_id: str) -> None:
    """Records that the only voter lends its vote, if it gives it up for a reboot and no other host has lent it."""
    nodes = voter_nodes(draft.store, ())
    if feature_level_of(draft.store) < PATCHING_LEVEL or any(node.lent_vote for node in nodes):
        return
    for node in nodes:
        if node.meta.id == node_id and is_temporarily_away(node):
            draft.edit(node).lent_vote = True
