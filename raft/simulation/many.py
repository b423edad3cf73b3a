"""Runs the Raft simulator on many random seeds in several processes, and returns the results in order."""

from __future__ import annotations

import argparse
import ctypes
import gc
import logging
import multiprocessing
import signal
from collections import deque
from collections.abc import Callable, Generator, Iterator
from concurrent.futures import Future, ProcessPoolExecutor
from functools import partial
from itertools import islice
from typing import TypeVar

from raft.rules import Rules
from raft.simulation.plan import plan_of
from raft.simulation.run import Result, run

BATCH_SEEDS = 4  # handed to a process at once
PR_SET_PDEATHSIG = 1  # prctl(2)
GARBAGE_OBJECTS = 50_000  # collect less often: a run leaves little garbage, and its memory is bounded
BATCHES_AHEAD = 4  # per process, so that a slow seed does not idle the others

T = TypeVar("T")


def seed_range(text: str) -> range:
    """Parses A..B or a single number, for argparse."""
    first, dots, last = text.partition("..")
    try:
        seeds = range(int(first), int(last if dots else first) + 1)
    except ValueError:
        raise argparse.ArgumentTypeError(f"{text!r}: wanted A..B, such as 1..1000, or one number") from None
    if not seeds or seeds[0] < 0:
        raise argparse.ArgumentTypeError(f"{text!r} contains no seed")
    return seeds


def silence_logging() -> None:
    """Silences logging, because faults are expected in a simulation."""
    for name in ("raft", "pysyncobj"):
        logging.getLogger(name).setLevel(logging.CRITICAL + 1)


def results(seeds: Iterator[int], rules: Rules, jobs: int) -> Generator[tuple[int, Result], None, None]:
    """Runs the simulator on each seed through `in_processes`."""
    return in_processes(partial(_run_seed, rules), seeds, jobs)


def in_processes(work: Callable[[int], T], seeds: Iterator[int], jobs: int) -> Generator[tuple[int, T], None, None]:
    """Yields each seed with its result, in order. If it is closed early, running batches finish and are discarded."""
    if jobs == 1:
        yield from ((seed, work(seed)) for seed in seeds)
        return
    batches = iter(lambda: list(islice(seeds, BATCH_SEEDS)), [])
    futures: deque[Future[list[tuple[int, T]]]] = deque()
    with ProcessPoolExecutor(jobs, multiprocessing.get_context("spawn"), _prepare) as pool:
        try:
            for batch in islice(batches, jobs * BATCHES_AHEAD):
                futures.append(pool.submit(_run_batch, work, batch))
            while futures:
                batch_results = futures.popleft().result()
                futures.extend(pool.submit(_run_batch, work, batch) for batch in islice(batches, 1))
                yield from batch_results
        finally:
            pool.shutdown(wait=False, cancel_futures=True)


def _prepare() -> None:
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGTERM)  # exit if the parent is killed
    gc.freeze()  # exempts the loaded modules from collection
    gc.set_threshold(GARBAGE_OBJECTS, 20, 100)


def _run_batch(work: Callable[[int], T], seeds: list[int]) -> list[tuple[int, T]]:
    return [(seed, work(seed)) for seed in seeds]


def _run_seed(rules: Rules, seed: int) -> Result:
    silence_logging()
    return run(plan_of(seed), rules)
