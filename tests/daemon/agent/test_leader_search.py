"""Slow voters are asked once, and their late answers count."""

from __future__ import annotations

import math

import trio
import trio.testing

from daemon.agent.session.leader_search import Leader, LeaderSearch

A, B, C = (Leader(name, "192.0.2.1", 7443) for name in "abc")


def _search(delays_s: dict[Leader, float], tries: int) -> tuple[list[Leader | None], list[Leader]]:
    """Returns the result of each try, and the voters that were asked. Each names itself; A was the leader."""
    results, asked = [], []

    async def ask(voter: Leader) -> Leader:
        asked.append(voter)
        await trio.sleep(delays_s[voter])
        return voter

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            search = LeaderSearch(nursery, ask)
            for _ in range(tries):
                results.append(await search.ask_in_turn(list(delays_s), 1.0, A))
                await trio.sleep(4)
            nursery.cancel_scope.cancel()

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    return results, asked


def test_a_slow_voter_gets_one_call_and_its_answer_is_used() -> None:
    assert _search({A: math.inf, B: 12}, tries=4) == ([None, None, None, B], [B, A])


def test_one_prompt_answer_is_enough() -> None:
    results, asked = _search({A: 0, B: 0, C: 0}, tries=10)
    assert results == asked and A not in asked


def test_an_answer_that_another_has_overtaken_is_discarded() -> None:
    assert _search({A: 0, B: 3}, tries=2)[0] == [A, A]
