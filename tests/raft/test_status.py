"""What follows from a member's status."""

from __future__ import annotations

import math

import pytest

from raft.status import PeerStatus, RaftStatus


@pytest.mark.parametrize(
    ("role", "voters", "heard_ms", "silent_s"),
    [
        ("leader", "a", {"x": 9000}, 0.0),
        ("leader", "abc", {"b": 9000, "c": 200}, 0.2),
        ("leader", "abc", {"b": 1500, "c": -1, "x": 10}, 1.5),
        ("leader", "abc", {"b": -1, "c": -1}, math.inf),
        ("leader", "abcde", {"b": 100, "c": 2000, "d": 3000, "e": 4000}, 2.0),
        ("follower", "abc", {"b": 9000, "c": 9000}, 0.0),
    ],
)
def test_a_leader_knows_when_it_last_heard_a_majority(
    role: str, voters: str, heard_ms: dict[str, int], silent_s: float
) -> None:
    peers = tuple(PeerStatus(name, ms, 0, True) for name, ms in heard_ms.items())
    assert RaftStatus(role=role, voters=tuple(voters), peers=peers).majority_silent_s() == silent_s
