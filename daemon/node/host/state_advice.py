"""Advises the operator of a host that has lost its state or identity. Does no I/O. No advised step discards a volume.

"State" is the cluster's state, which each voter stores. "Identity" is the host's key and certificate. A host's "view"
is its copy of the part of the cluster's state that the leader sends it.
"""

from __future__ import annotations

from daemon.node.host.view import HostView
from daemon.node.identity.identity import Identity
from proto.objects_pb2 import NODE_ROLE_VOTER
from raft.status import RaftStatus

EMPTY = "it has none of the cluster's state"
_RESTORE = "run `fairway cluster restore BACKUP --passphrase-file FILE` here, which keeps its volumes"
_START_OVER = "run `fairway leave --force` and `fairway init`, and deploy again: that says how to get the volumes back"


def consensus_problem(status: RaftStatus, has_leader: bool) -> str:
    """Returns why a voter takes no part in consensus, or "" if it does or is receiving the state."""
    return status.error or (EMPTY if status.lacks_state and not has_leader else "")


def state_advice(status: RaftStatus, identity: Identity, view: HostView) -> str:
    """Returns how to recover if this voter lacks the cluster's state, else ""."""
    if not status.lacks_state:
        return ""
    voter_ids = {node.meta.id for node in view.nodes if node.role == NODE_ROLE_VOTER}
    if (voter_ids | {node.node_id for node in identity.membership.nodes}) - {identity.node_id}:
        return (
            "it fetches the state by itself when the other voters have a leader: start those that are down. If most "
            f"voters have lost their state, run `fairway raft recover` on one that has not. If all have, {_RESTORE}"
        )
    recover_hint = (
        "`fairway raft recover` goes on with the state if it can still be read. If not, " if status.damaged else ""
    )
    return f"no other voter has the state: {_RESTORE}. Without a backup, {recover_hint}{_START_OVER}"


def with_advice(problem: str, advice: str) -> str:
    return f"{problem}; {advice}" if problem and advice else problem


def identity_advice(name: str, voter_address: str, was_alone: bool) -> str:
    """Returns how to recover a lost identity. `voter_address` is another voter's, if one is known."""
    if was_alone:
        return f"it was the only voter: {_RESTORE}. Without a backup, {_START_OVER}"
    return (
        f"to get back its place and its volumes, run `fairway host token create --replace {name} -q` on a voter, and "
        f"then `fairway join {voter_address or 'ADDRESS'} --token TOKEN` here. If no voter is left, {_RESTORE}. To "
        "give up its cluster, run `fairway leave --force`"
    )
