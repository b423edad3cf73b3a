"""Gives Raft the addresses of all hosts with the voter role, from the store. Removed hosts are refused.

Nodes from this host's session with the leader count too. After a restore from a backup, the local store does not
know the new leader, and the connection that brings the new state would otherwise be refused.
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
    """Follows the nodes until cancelled. A host that changed its address is dialled at the new one."""
    announced: dict[str, Peer] = {}
    async with member.store.watch() as changes:
        _update_peers(member, announced)
        async for batch in changes:
            if batch.resync or any(change.table == NODES for change in batch.changes):
                _update_peers(member, announced)


def adopt_session_peers(member: Member, view: HostView, adopted: set[str]) -> None:
    """Updates Raft's peers with the view's nodes while Raft has no quorum here, and takes that back once its store
    has caught up.

    `adopted` holds their ids between calls. A view from disk may be older than the store, so it only adds nodes.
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
        stored = stored_peers.get(node.meta.id)
        if node.address and stored != peer_of(node) and (view.complete or stored is None):
            member.update_peer_address(peer_of(node))
            adopted.add(node.meta.id)


def _update_peers(member: Member, announced: dict[str, Peer]) -> None:
    peers = voter_peers(member.store)
    for node_id, peer in peers.items():
        if announced.get(node_id) != peer:
            member.update_peer_address(peer)
    for node_id in announced.keys() - peers.keys():
        member.forget_peer(node_id)
    announced.clear()
    announced.update(peers)
