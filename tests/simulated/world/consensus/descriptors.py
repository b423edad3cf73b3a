"""Stand-ins for `raft.readiness`: a descriptor's reader is called by a timer, without a trio task waking for it."""

from __future__ import annotations

import contextvars
import random
from collections.abc import Callable

import trio

from tests.simulated.world.simulation import Simulation, current_process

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
    def __init__(self, simulation: Simulation, dice: random.Random) -> None:
        super().__init__()
        self._simulation, self._dice = simulation, dice
        self._rung = False

    def ring(self) -> None:
        self._rung = True
        self._simulation.later(self._dice.uniform(*WAKE_S), self.notify)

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
        process, context = current_process(), contextvars.copy_context()
        parked = trio.lowlevel.ParkingLot()
        ended, errors = False, []

        def drain() -> None:
            nonlocal ended
            try:
                while not ended and descriptor.readable():
                    ended = not read()
            except Exception as error:
                ended = True
                errors.append(error)

        def on_readable() -> None:
            if not process.frozen:
                context.run(drain)
            if ended or process.frozen:  # the task runs when the process does, and reads what has gathered
                parked.unpark_all()

        descriptor.on_readable = on_readable
        try:
            await trio.lowlevel.checkpoint()
            drain()
            while not ended:
                await parked.park()
                drain()
        finally:
            descriptor.on_readable = None
        if errors:
            raise errors.pop()
