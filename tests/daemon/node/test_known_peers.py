"""Which address Raft gets for a voter when the host's view and its store differ."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from daemon.node import known_peers
from proto import objects_pb2 as objects

OLD, NEW = "192.0.2.1", "192.0.2.2"


def voter(node_id: str, address: str) -> objects.Node:
    return objects.Node(meta=objects.Meta(id=node_id), role=objects.NODE_ROLE_VOTER, address=address)


@pytest.mark.parametrize(("complete", "without_quorum"), [(False, NEW), (True, OLD)], ids=["from disk", "of a session"])
def test_an_old_address_in_the_view_does_not_outlast_the_lack_of_a_quorum(
    monkeypatch: pytest.MonkeyPatch, complete: bool, without_quorum: str
) -> None:
    monkeypatch.setattr(known_peers, "voter_peers", lambda _: {"moved": known_peers.peer_of(voter("moved", NEW))})
    dialled, status, adopted = {"moved": NEW}, SimpleNamespace(quorum=False), set()
    member = SimpleNamespace(
        store=SimpleNamespace(revision=6),
        status=lambda: status,
        update_peer_address=lambda peer: dialled.update({peer.node_id: peer.address}),
    )
    view = SimpleNamespace(complete=complete, revision=7, nodes=[voter("moved", OLD), voter("unknown", OLD)])
    known_peers.adopt_session_peers(member, view, adopted)
    assert dialled == {"moved": without_quorum, "unknown": OLD}
    status.quorum = True
    known_peers.adopt_session_peers(member, view, adopted)
    assert dialled == {"moved": without_quorum, "unknown": OLD}, "the store may still have an older address"
    member.store.revision = view.revision
    known_peers.adopt_session_peers(member, view, adopted)
    assert dialled == {"moved": NEW, "unknown": OLD}
