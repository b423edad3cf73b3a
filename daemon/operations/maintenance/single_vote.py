"""Moves the Raft vote of a cluster's only voter to another host, so that there is a leader while that voter reboots."""

from __future__ import annotations

import logging
from collections.abc import Collection, Mapping

from daemon.leader.context import VoterContext
from daemon.leader.voters.successor import vote_successor
from daemon.node.errors import Kind, Refused
from daemon.node.known_peers import has_voter_role
from proto.maintenance_pb2 import MaintenanceSpec
from proto.objects_pb2 import Node
from spec.maintenance.runs import may_reboot

logger = logging.getLogger(__name__)


def must_move_vote(spec: MaintenanceSpec) -> bool:
    """Returns whether the maintenance of the only voter must wait until its vote has moved to another host."""
    return may_reboot(spec) and not spec.allow_downtime


def why_vote_stays(node: Node, nodes: Mapping[str, Node]) -> tuple[str, bool] | None:
    """Returns why no host can take the only voter's vote and whether that is permanent, or None if one can."""
    try:
        vote_successor(node, nodes.values())
    except Refused as refused:
        if len(nodes) > 1:
            problem = f"{refused.message}. --allow-downtime accepts a reboot without a leader"
        else:
            problem = (
                f"{node.meta.name} is the only voter, so nothing manages the cluster during its reboot; "
                "--allow-downtime accepts that"
            )
        return problem, refused.kind is not Kind.UNAVAILABLE
    return None


def awaits_vote(node: Node, spec: MaintenanceSpec, voters: Collection[str], in_maintenance: Collection[str]) -> bool:
    """Returns whether a host without a vote must stay available, because the only voter is in maintenance."""
    is_needed = len(voters) == 1 and all(voter in in_maintenance for voter in voters)
    return is_needed and has_voter_role(node) and must_move_vote(spec)


async def move_vote_before_reboot(context: VoterContext, spec: MaintenanceSpec) -> None:
    """Tries once to move this host's vote, if it is the only voter. The maintenance step then checks the result."""
    if may_reboot(spec) and len(context.store.table(Node)) > 1:
        try:
            await context.leading().voters.move_vote()
        except Refused as refused:
            logger.info("%s", refused.message)
