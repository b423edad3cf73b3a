"""The leader's loops: each goes on whatever happens to it or to another."""

from __future__ import annotations

import logging
from collections.abc import Callable

import pytest
import trio
import trio.testing

from daemon.leader.loops import BACK_OFF_S_MAX, Failure, Loop, Loops, any_of
from daemon.node.errors import Kind, Refused
from proto.objects_pb2 import Meta, Policy
from raft.store import Store
from raft.transaction import TransactionBuilder
from tests.daemon.cluster_model import ClusterModel


def test_a_loop_that_fails_backs_off_is_known_and_recovers(caplog: pytest.LogCaptureFixture) -> None:
    """Its errors are logged once each, and nothing of what it worked on gets into what the doctor says."""
    caplog.set_level(logging.INFO, "daemon.leader.loops")
    error: Exception | None = None
    rounds: dict[str, int] = {"broken": 0, "other": 0}

    def loop(name: str, fails: Callable[[], Exception | None]) -> Loop:
        async def work() -> None:
            rounds[name] += 1
            if (failure := fails()) is not None:
                raise failure

        return Loop(name, 1, work)

    async def main() -> None:
        nonlocal error
        loops = Loops(Store(), lambda: 1_000 * int(trio.current_time() - began_s))
        began_s = trio.current_time()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(loops.run, loop("broken", lambda: error))
            nursery.start_soon(loops.run, loop("other", lambda: None))
            await trio.sleep(10.5)
            assert not loops.failing

            error = ExceptionGroup("several", [ValueError("password=geheim")])
            await trio.sleep(100)
            failure = loops.failing["broken"]
            assert failure.since_unix_ms == 11_000
            assert failure.error.startswith("ValueError in test_loops.py, line ")
            assert 100 / BACK_OFF_S_MAX <= rounds["broken"] - 11 < 30
            assert rounds["other"] > 100

            error = Refused("no majority", Kind.UNAVAILABLE)
            await trio.sleep(20)
            assert loops.failing == {"broken": Failure(11_000, "no majority")}

            error = None
            await trio.sleep(BACK_OFF_S_MAX)
            assert not loops.failing
            nursery.cancel_scope.cancel()

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    said = [record.getMessage() for record in caplog.records]
    assert [each.partition(" in ")[0] for each in said] == [
        "broken: ValueError",
        "broken: no majority",
        "broken: works again",
    ]


def test_a_loop_that_is_not_needed_rests_until_the_store_changes() -> None:
    model, rounds = ClusterModel(1), []

    async def work() -> None:
        rounds.append(trio.current_time())

    async def main() -> None:
        loop = Loop("policies", 2, work, needed=any_of(Policy, lambda _: True))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(Loops(model.store, lambda: 0).run, loop)
            await trio.sleep(101)
            assert rounds == [0]
            model.apply(TransactionBuilder().put(Policy(meta=Meta(id="one"))))
            await trio.sleep(6)
            assert rounds == [0, 102, 104, 106]
            nursery.cancel_scope.cancel()

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


@pytest.mark.parametrize(("is_behind", "starts_s"), [(False, [0, 2, 4]), (True, [0, 3])])
def test_a_leader_that_is_behind_pauses_between_long_rounds(is_behind: bool, starts_s: list[float]) -> None:
    rounds = []

    async def work() -> float:
        rounds.append(trio.current_time())
        await trio.sleep(2)
        return 0.0

    async def main() -> None:
        with trio.move_on_after(5):
            await Loops(Store(), lambda: 0, lambda: is_behind).run(Loop("planner", 30, work, share_max=0.1))

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    assert rounds == starts_s
