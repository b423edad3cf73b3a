"""When the kernel is compared with what is wanted, in time that the test moves."""

from __future__ import annotations

from itertools import pairwise

import pytest
import trio
import trio.testing

from net import check_loop
from net.check_loop import CHECK_EVERY_SECONDS, CHECK_SECONDS_MAX, CheckLoop
from net.errors import NetworkError
from net.model import Counters
from proto.process.ticker import IDLE_INTERVAL_S


def refuse(*_: object) -> None:
    raise NetworkError("nobody is told of changes here")


def test_a_check_that_fails_is_repeated_soon_and_less_and_less_often(monkeypatch: pytest.MonkeyPatch) -> None:
    """Two changes of others in a row: the second one comes while the first is being repaired, which then fails."""
    for listener in ("OutsideChanges", "TableChanges"):
        monkeypatch.setattr(check_loop, listener, refuse)
    fails = [True, False, *[True] * 12, False, False]
    times: list[float] = []
    counters = Counters()

    async def main() -> None:
        async def check() -> None:
            await trio.lowlevel.checkpoint()
            times.append(trio.current_time())
            if len(times) > len(fails):
                scope.cancel()
            elif fails[len(times) - 1]:
                raise NetworkError("it changed meanwhile")

        with trio.CancelScope() as scope:
            await CheckLoop("fw", check, counters, lambda: False).run()

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    gaps = [later - earlier for earlier, later in pairwise(times)]
    assert gaps[0] <= 1.0, "what is damaged by hand is whole again within 2 s"
    assert gaps[1] == pytest.approx(CHECK_EVERY_SECONDS)
    failed = gaps[2:14]
    assert failed == sorted(failed) and failed[0] <= 1.0
    assert failed[-1] == pytest.approx(CHECK_SECONDS_MAX)
    assert sum(failed[:6]) > 30, "a check that goes on failing costs little"
    assert gaps[14:] == pytest.approx([CHECK_EVERY_SECONDS] * len(gaps[14:]))
    assert counters.check_failure_count == 13


@pytest.mark.parametrize(
    ("repaired", "encrypted", "seconds"),
    [([], False, IDLE_INTERVAL_S), (["a route"], False, CHECK_EVERY_SECONDS), ([], True, CHECK_EVERY_SECONDS)],
)
def test_checks_are_rare_only_while_the_kernel_reports_all_changes(
    repaired: list[str], encrypted: bool, seconds: float
) -> None:
    times: list[float] = []

    async def check() -> list[str]:
        times.append(trio.current_time())
        return repaired

    async def main() -> None:
        with trio.move_on_after(60):
            await CheckLoop("unused", check, Counters(), lambda: encrypted)._check_forever()

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    assert times[-1] - times[-2] == pytest.approx(seconds)


@pytest.mark.parametrize("check_seconds", [0.0, 0.01, 0.5])
def test_a_check_begins_within_a_second_of_a_change(check_seconds: float) -> None:
    starts: list[float] = []

    async def check() -> None:
        starts.append(trio.current_time())
        await trio.sleep(check_seconds)

    async def main() -> None:
        loop = CheckLoop("unused", check, Counters(), lambda: False)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(loop._check_forever)
            for pause_seconds in (0.0, 0.0, 0.1, 2.5 * IDLE_INTERVAL_S):
                await trio.sleep(check_seconds + pause_seconds)
                count = len(starts)
                loop._changed_outside.set()
                with trio.fail_after(1.02 + check_seconds):  # one may be under way
                    while len(starts) == count:
                        await trio.sleep(0.01)
            nursery.cancel_scope.cancel()

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


def test_a_waiter_hears_of_a_change_that_follows_a_periodic_check() -> None:
    """It is how a host learns of its new address."""
    loop = CheckLoop("unused", trio.lowlevel.checkpoint, Counters(), lambda: False)

    async def touch() -> None:
        await trio.sleep(2.5 * IDLE_INTERVAL_S)
        loop._changed_outside.set()

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(loop._check_forever)
            nursery.start_soon(touch)
            with trio.fail_after(2.5 * IDLE_INTERVAL_S + 0.1):
                await loop.wait_touched()
            nursery.cancel_scope.cancel()

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


@pytest.mark.parametrize(("hosts", "period_s"), [(3, 10), (199, 10), (300, 30), (5_000, 60)])
def test_a_larger_cluster_has_fewer_checks_that_find_nothing(hosts: int, period_s: int) -> None:
    times: list[float] = []

    async def check() -> None:
        times.append(trio.current_time())

    async def main() -> None:
        with trio.move_on_after(200):
            await CheckLoop("unused", check, Counters(), lambda: False, lambda: hosts)._check_forever()

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    assert times[-1] - times[-2] == period_s
