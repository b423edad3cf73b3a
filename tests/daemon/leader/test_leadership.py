"""A host's times in office, one after the other."""

from __future__ import annotations

from collections.abc import AsyncIterator
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from daemon.leader.leadership import Leadership
from daemon.leader.loops import Loop
from daemon.node.config.sections import TimingConfig
from proto.process.sockets import Sockets
from raft.store import Store


class ElectedTwice:
    """A member that leads for a second, follows for a second, and leads again."""

    def __init__(self) -> None:
        self.store = Store()

    def may_be_deposed(self) -> bool:
        return False

    def status(self, role: str = "leader") -> SimpleNamespace:
        return SimpleNamespace(role=role, leader_id=None, voters=("a", "b", "c"))

    async def read_barrier(self, _: float) -> None:
        await trio.lowlevel.checkpoint()

    async def role_changes(self) -> AsyncIterator[SimpleNamespace]:
        for role in ("leader", "follower", "leader"):
            yield self.status(role)
            await trio.sleep(1)


@pytest.mark.parametrize("ending_s", [0, 5], ids=["in time", "after the next election"])
def test_the_end_of_one_time_in_office_leaves_the_next_one_alone(
    ending_s: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def slow_to_end() -> None:
        try:
            await trio.sleep_forever()
        finally:
            with trio.CancelScope(shield=True):
                await trio.sleep(ending_s)

    async def main() -> None:
        leadership = Leadership(ElectedTwice(), "a", TimingConfig(), Sockets())
        monkeypatch.setattr(leadership, "_loops", lambda *_: [Loop("slow", 0.1, slow_to_end)])
        async with trio.open_nursery() as nursery:
            nursery.start_soon(leadership.run)
            await trio.sleep(0.5)
            first = leadership.current
            await trio.sleep(10)
            assert first is not None and leadership.current not in (None, first)
            nursery.cancel_scope.cancel()
        assert leadership.current is None

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


def test_an_error_at_the_end_of_the_leadership_does_not_end_the_daemon() -> None:
    async def fail_when_cancelled() -> None:
        try:
            await trio.sleep_forever()
        finally:
            raise KeyError

    async def work() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(fail_when_cancelled)
            await trio.sleep_forever()

    async def main() -> None:
        leadership = Leadership(ElectedTwice(), "a", TimingConfig(), Sockets())
        leadership._loops = lambda *_: []
        with trio.move_on_after(10):
            await leadership.run([lambda _: [Loop("failing", 1, work)]])

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
