"""Gives Raft the addresses of all hosts with the voter role, from the store. Raft refuses removed hosts.

The nodes in this host's "view", the state that the leader sends it over its connection (its "session"), count too.
After a restore from a backup, the local store does not know the new leader, and the connection that brings the new
state would otherwise be refused.
"""

from __future__ import annotations

from daemon.node.host.view import HostView
from proto import objects_pb2 as objects
from raft.member import Member
from raft.schema import kind_of_message
from raft.settings import Peer
from raft.store import Store

NODES = kind_of_message(objects.Node).table


def peer_of(node: objects.Node) -> Peer:
    """Returns the node as a Raft peer."""
    return Peer(node.meta.id, node.address, node.raft_port)


def voter_peers(store: Store) -> dict[str, Peer]:
    """Returns the Raft peers of all nodes with the voter role, by node id."""
    return {node.meta.id: peer_of(node) for node in store.table(objects.Node).where(has_voter_role) if node.address}


def has_voter_role(node: objects.Node) -> bool:
    return node.role == objects.NODE_ROLE_VOTER


async def sync_raft_peers(member: Member) -> None:
    """Keeps Raft's peers equal to the stored voters until cancelled.

    A host that changed its address is dialled at the new one.
    """
    known_to_raft: dict[str, Peer] = {}
    async with member.store.watch() as changes:
        _update_peers(member, known_to_raft)
        async for batch in changes:
            if batch.resync or any(change.table == NODES for change in batch.changes):
                _update_peers(member, known_to_raft)


def adopt_session_peers(member: Member, view: HostView, adopted: set[str]) -> None:
    """Gives Raft the view's addresses while it has no quorum, and the stored ones once the store has caught up.

    `adopted` holds the ids of the nodes taken from the view, between calls. A view that was loaded from disk (not
    `complete`) may be older than the store, so it only adds nodes.
    """
    stored_peers = voter_peers(member.store)
    if member.status().quorum:
        if member.store.revision < view.revision:
            return
        for node_id in adopted & stored_peers.keys():
            member.update_peer_address(stored_peers[node_id])
        adopted.clear()
        return
    for node in filter(has_voter_role, view.nodes):
        stored_peer = stored_peers.get(node.meta.id)
        if node.address and stored_peer != peer_of(node) and (view.complete or stored_peer is None):
            member.update_peer_address(peer_of(node))
            adopted.add(node.meta.id)


def _update_peers(member: Member, known_to_raft: dict[str, Peer]) -> None:
    peers = voter_peers(member.store)
    for node_id, peer in peers.items():
        if known_to_raft.get(node_id) != peer:
            member.update_peer_address(peer)
    for node_id in known_to_raft.keys() - peers.keys():
        member.forget_peer(node_id)
    known_to_raft.clear()
    known_to_raft.update(peers)
