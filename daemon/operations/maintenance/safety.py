"""Decides whether the cluster can spare a host, given the other hosts and the quorum. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass

from daemon.operations.maintenance.single_vote import awaits_vote, must_move_vote, why_vote_stays
from proto import objects_pb2 as objects
from proto.maintenance_pb2 import MaintenanceSpec
from spec.formatting import names_text


@dataclass(frozen=True)
class Obstacle:
    """Describes what blocks a host's maintenance.

    `message` is for the operator, and `permanent` means that waiting does not help.
    """

    message: str
    permanent: bool = False


@dataclass(frozen=True)
class VoterHealth:
    """Lists voters by node id. `healthy` has the leader and the connected voters whose log is up to date."""

    leader_id: str
    voters: frozenset[str]
    healthy: frozenset[str]

    def keeps_majority_without(self, away: Collection[str]) -> bool:
        return 2 * len(self.healthy.difference(away)) > len(self.voters)


def host_obstacles(
    node: objects.Node,
    spec: MaintenanceSpec,
    nodes: Mapping[str, objects.Node],
    consensus: VoterHealth,
    in_maintenance: Collection[str] = (),
    cut_off: Collection[str] = (),
) -> Iterator[Obstacle]:
    """Yields the reasons why the node cannot be spared.

    `in_maintenance` has the ids of other hosts that may go down at any moment. `cut_off` has the ids of unreachable
    hosts, which block their own maintenance but not that of other hosts.
    """
    unready_names = sorted(
        other.meta.name
        for other in nodes.values()
        if other.meta.id not in in_maintenance
        and (other.meta.id not in cut_off or other.meta.id == node.meta.id)
        # Missing kernel features do not block this node itself, since its maintenance may install them.
        and (other.state != objects.NODE_STATE_READY or (other != node and other.description.missing_features))
    )
    if unready_names:
        yield Obstacle(f"{names_text(unready_names, 'hosts')} {'is' if len(unready_names) == 1 else 'are'} not ready")
    if node.meta.id not in consensus.voters:
        if awaits_vote(node, spec, consensus.voters, in_maintenance):
            yield Obstacle("the only voter is in maintenance")
        return
    if spec.HasField("package") and not consensus.voters.isdisjoint(in_maintenance):
        yield Obstacle("voters are upgraded one at a time")
    if len(consensus.voters) > 1:
        if not consensus.keeps_majority_without({node.meta.id, *in_maintenance}):
            yield Obstacle(f"without {node.meta.name} the voters would have no majority")
    # The only voter must hand its vote to another host before it reboots, unless downtime is allowed.
    elif must_move_vote(spec) and (problem := why_vote_stays(node, nodes)):
        yield Obstacle(*problem)
