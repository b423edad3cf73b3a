"""Simulated time and processes."""

from __future__ import annotations

import secrets

import pytest
import trio

from tests.simulated.world.processor import DATAGRAM_S, Processor
from tests.simulated.world.simulation import Process, Simulation, Stuck, simulated


def ticking(simulation: Simulation, name: str) -> Process:
    async def tick() -> None:
        try:
            while True:
                await trio.sleep(1)
                simulation.note(name, "tick")
        finally:
            simulation.note(name, "finally")

    process = simulation.process(name)
    process.start(tick)
    return process


def test_a_frozen_process_does_what_is_due_when_it_is_thawed() -> None:
    with simulated(1) as simulation:
        process = ticking(simulation, "a")
        simulation.later(1.5, process.freeze)
        simulation.later(10.25, process.thaw)
        simulation.sleep(12)
        assert [at_s for at_s, _, _ in simulation.trace] == [1, 10.25, 11.25]


def test_a_killed_process_runs_no_clean_up_and_its_files_are_closed() -> None:
    with simulated(1) as simulation:
        process = ticking(simulation, "a")
        process.at_exit(lambda: simulation.note("a", "closed"))
        simulation.sleep(1.5)
        process.kill()
        process.thaw()
        simulation.sleep(10)
        assert [what for _, _, what in simulation.trace] == ["tick", "closed"]


def test_a_thread_runs_on_while_its_process_stalls_and_is_frozen_and_killed_with_it() -> None:
    with simulated(1) as simulation:
        process = ticking(simulation, "main")
        thread = process.new_thread()
        simulation.sleep(0.5)
        process.stall(2)
        assert (process.frozen, thread.frozen) == (True, False)
        simulation.sleep(2.5)
        assert [at_s for at_s, _, _ in simulation.trace] == [2.5]
        thread.stall(1)
        process.freeze()
        simulation.sleep(2)
        assert thread.frozen
        process.thaw()
        assert not thread.frozen
        process.kill()
        assert not thread.alive


def test_the_seed_decides_the_order_of_tasks_and_all_randomness() -> None:
    def digest(seed: int) -> str:
        with simulated(seed) as simulation:
            for name in "abcdef":
                ticking(simulation, name)
            simulation.sleep(3)
            simulation.note("token", simulation.call(trio.to_thread.run_sync, secrets.token_hex))
            return simulation.digest()

    assert digest(1) == digest(1) != digest(2)


def test_a_crash_fails_the_test_with_its_seed() -> None:
    async def crash() -> None:
        await trio.sleep(2)
        raise KeyError

    with pytest.raises(AssertionError, match=r"seed 7: at 2\.000 s: a crashed"), simulated(7) as simulation:
        simulation.process("a").start(crash)
        simulation.sleep(5)


def test_a_wait_ends_at_its_limit() -> None:
    with simulated(1) as simulation:
        ticking(simulation, "a")
        assert simulation.wait(lambda: len(simulation.trace) == 3, "three ticks") == 3
        with pytest.raises(Stuck, match="not within 5 simulated seconds: never"):
            simulation.wait(lambda: False, "never", 5)
        assert simulation.now_s == 8


@pytest.mark.parametrize(
    ("share", "expected"),
    [
        (None, {"first": 0, "impatient": 0.1, "second": 0.2, "third": 0.3, "datagram": 0.4}),
        (0.5, {"first": 0, "datagram": 2, "second": 2, "third": 4 + 2 * DATAGRAM_S}),
    ],
)
def test_work_queues_only_on_a_slow_processor(share: float | None, expected: dict[str, float]) -> None:
    async def work(name: str, at_s: float) -> None:
        await trio.sleep(at_s)
        with trio.move_on_after(1 if name == "impatient" else 10):
            await processor.work(1)
            simulation.note(name, "done")

    with simulated(1) as simulation:
        processor = Processor(simulation)
        processor.share = share
        for number, name in enumerate(("first", "impatient", "second", "third")):
            simulation.start(work, name, number / 10)
        simulation.later(0.4, lambda: processor.take_datagram(lambda: simulation.note("datagram", "done")))
        simulation.sleep(10)
        assert {name: at_s for at_s, name, _ in simulation.trace} == pytest.approx(expected)
