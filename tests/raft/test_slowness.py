"""A member that is slow itself waits longer for the others."""

from __future__ import annotations

import pytest

from raft.slowness import MEMORY_S, STRETCH_MAX, Slowness
from tests.raft.scenario import Replay

FOLLOWS = ("from b: append term=2 previous=2/1 commit=2",)
LEADS = ("tick 3", "from b: vote term=2 rehearsal", "from b: vote term=2", "expect role leader")


def test_repeated_delays_stretch_the_timeouts_for_a_while_and_a_pause_does_not() -> None:
    slowness = Slowness(timeout_s=1.0)
    slowness.note_turn(0, 100)
    for ended_s in (150, 150.01, 150.02):
        slowness.note_turn(100, ended_s)
    assert slowness.stretch == 1
    for due_s in (151, 152):
        slowness.note_turn(due_s, due_s + 0.3)
    assert slowness.stretch == pytest.approx(3)
    for due_s in (160, 170):
        slowness.note_turn(due_s, due_s + 9)
    assert slowness.stretch == STRETCH_MAX
    slowness.note_turn(180 + MEMORY_S, 180 + MEMORY_S)
    assert slowness.stretch == 1


@pytest.mark.parametrize("lines", [FOLLOWS, LEADS], ids=["follower", "leader"])
@pytest.mark.parametrize(("delay_s", "is_patient"), [(0.01, False), (0.4, True)])
def test_only_a_slow_member_keeps_its_leader_through_a_silence(
    lines: tuple[str, ...], delay_s: float, is_patient: bool
) -> None:
    replay = Replay()
    replay.line("member a of a b c")
    replay.line("start")
    consensus = replay.driver.consensus
    for due_s in (90, 91, 92, 93):
        consensus.note_turn(due_s, due_s + delay_s)
    for line in (*lines, "tick 3"):
        replay.line(line)
    assert consensus.quorum(replay.now) == bool(consensus.algorithm.leader_id()) == is_patient
    replay.line("tick 6")
    assert consensus.algorithm.leader_id() is None
