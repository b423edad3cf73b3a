"""Whether the cluster can spare a host, as far as other hosts and consensus are concerned. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass

from proto import objects_pb2 as objects
from proto.maintenance_pb2 import MaintenanceSpec
from spec.maintenance.runs import may_reboot
from spec.words import names_text


@dataclass(frozen=True)
class Obstacle:
    """`lasting`: waiting does not help."""

    words: str
    lasting: bool = False


@dataclass(frozen=True)
class Consensus:
    """Node ids. `healthy`: the voters that the leader hears and that have its log, the leader among them."""

    leader_id: str
    voters: frozenset[str]
    healthy: frozenset[str]

    def keeps_majority_without(self, away: Collection[str]) -> bool:
        return 2 * len(self.healthy.difference(away)) > len(self.voters)


def host_obstacles(
    node: objects.Node,
    spec: MaintenanceSpec,
    nodes: Mapping[str, objects.Node],
    consensus: Consensus,
    in_maintenance: Collection[str] = (),
    cut_off: Collection[str] = (),
) -> Iterator[Obstacle]:
    """`in_maintenance`: ids of other hosts that may be away at any moment; `cut_off`: of those that hold up only
    their own turn."""
    unready = sorted(
        other.meta.name
        for other in nodes.values()
        if other.meta.id not in in_maintenance
        and (other.meta.id not in cut_off or other.meta.id == node.meta.id)
        # Maintenance may be what installs what its host lacks.
        and (other.state != objects.NODE_STATE_READY or (other != node and other.description.missing_features))
    )
    if unready:
        yield Obstacle(f"{names_text(unready, 'hosts')} {'is' if len(unready) == 1 else 'are'} not ready")
    if node.meta.id not in consensus.voters:
        return
    if spec.HasField("package") and not consensus.voters.isdisjoint(in_maintenance):
        yield Obstacle("voters are upgraded one at a time")
    if len(consensus.voters) > 1:
        if not consensus.keeps_majority_without({node.meta.id, *in_maintenance}):
            yield Obstacle(f"without {node.meta.name} the voters would have no majority")
    elif may_reboot(spec) and not spec.allow_downtime:
        words = "is the only voter, so nothing manages the cluster during its reboot; --allow-downtime accepts that"
        yield Obstacle(f"{node.meta.name} {words}", lasting=True)
