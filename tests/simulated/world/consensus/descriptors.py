"""Stand-ins for `raft.readiness`: a descriptor's reader is called by a timer, without a trio task waking for it."""

from __future__ import annotations

import contextvars
import random
from collections.abc import Callable

import trio

from tests.simulated.world.wires.tcp import Owner

WAKE_S = (0.00002, 0.0003)  # until another thread runs


class Descriptor:
    """`fileno` is the object itself, since only `FakeReadiness` uses it."""

    def __init__(self) -> None:
        self.on_readable: Callable[[], None] | None = None

    def fileno(self) -> Descriptor:
        return self

    def readable(self) -> bool:
        raise NotImplementedError

    def notify(self) -> None:
        if self.on_readable is not None:
            self.on_readable()


class FakeBell(Descriptor):
    def __init__(self, owner: Owner, dice: random.Random) -> None:
        super().__init__()
        self._owner, self._dice = owner, dice
        self._rung = False

    def trigger(self) -> None:
        self._rung = True
        self._owner.later(self._dice.uniform(*WAKE_S), self.notify)

    def clear(self) -> None:
        self._rung = False

    def readable(self) -> bool:
        return self._rung


class FakeReadiness:
    def close(self) -> None:
        pass

    async def run(self, stay_until: Callable[[], float]) -> None:
        await trio.sleep_forever()

    async def serve(self, descriptor: Descriptor, read: Callable[[], bool]) -> None:
        context, ended, errors = contextvars.copy_context(), trio.Event(), []

        def drain() -> None:
            try:
                while descriptor.readable() and not ended.is_set():
                    if not read():
                        ended.set()
            except Exception as error:
                ended.set()
                errors.append(error)

        descriptor.on_readable = lambda: context.run(drain)
        try:
            await trio.lowlevel.checkpoint()
            drain()
            await ended.wait()
        finally:
            descriptor.on_readable = None
        if errors:
            raise errors.pop()
