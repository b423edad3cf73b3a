"""Slots that groups share."""

from __future__ import annotations

import trio
import trio.testing

from proto.process.fair_slots import FairSlots


def starts(count: int, arrivals: list[tuple[float, str, float]]) -> list[tuple[float, str]]:
    """`arrivals`: when, which group, and how long it is willing to wait. Each holds its slot for a second."""
    slots, began = FairSlots(count), []

    async def work(at_s: float, group: str, patience_s: float) -> None:
        await trio.sleep(at_s)
        with trio.move_on_after(patience_s) as waiting:
            async with slots.taken(group):
                waiting.deadline = float("inf")
                began.append((trio.current_time(), group))
                await trio.sleep(1)

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            for arrival in arrivals:
                nursery.start_soon(work, *arrival)

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    return began


def test_a_group_does_not_wait_behind_the_queue_of_another() -> None:
    began = starts(2, [*[(0, "many", 99)] * 20, (0.5, "one", 99)])
    assert (1, "one") in began
    assert began[-1] == (10, "many")


def test_groups_take_turns_at_a_single_slot() -> None:
    began = starts(1, [(0, "a", 99), *[(0.1, "a", 99)] * 2, *[(0.2, "b", 99)] * 2])
    assert "".join(group for _, group in began) == "aabab"


def test_a_waiter_that_gives_up_loses_no_slot() -> None:
    assert starts(1, [(0, "a", 99), (0.1, "b", 0.5), (0.2, "c", 99)]) == [(0, "a"), (1, "c")]
