"""Seeds of `./run disorder --simulated`: they pass, exercise every rule, and replay exactly."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections import Counter

import pytest

from tests.churn.workload import ROOT
from tests.simulated.disorder import __main__ as command
from tests.simulated.disorder import run as running
from tests.simulated.disorder.bad_day import KINDS
from tests.simulated.disorder.faults import WEIGHTS
from tests.simulated.disorder.run import run
from tests.simulated.judge.record import Rule

# health/test_truth.py exercises these.
OF_TRUTH = {Rule.HARM_REPORTED, Rule.NOT_CALLED_WELL, Rule.RIGHT_SUBJECT, Rule.OBSERVED}
# 224 ends a traffic split in the middle of a rollback. 460 updates a global service while a host is silent.
# 194 moves the anonymous volume of a task that was stopped before its start.
# 211 cuts off the host of a new task that is not ready yet, and that waits for its host.
QUICK_SEEDS = (*range(6), 194, 211, 224, 460)
RELEASE_SEEDS = [range(first, first + 50) for first in range(6, 206, 50)]  # split, to spread over the parts


@pytest.mark.parametrize("seed", QUICK_SEEDS)
def test_seed_passes(seed: int) -> None:
    assert run(seed).problem == ""


# 36: a host keeps losing power. 186: the leader changes while an alert is pending. 208: the only voter is off.
# 249: `ls` asks a leader to which no host has reported yet. 62: a path fails briefly as an outage ends.
# 76: an outage gets a second cause.
@pytest.mark.release(seconds=10)
@pytest.mark.parametrize("seed", [36, 62, 76, 186, 208, 249])
def test_bad_day_of_a_small_cluster_passes(seed: int) -> None:
    assert run(seed, 0, bad_day=True, small=True).problem == ""


@pytest.mark.release(seconds=15)
def test_an_outage_whose_causes_take_turns_raises_an_alert() -> None:
    """A host keeps losing power, and whenever it is up, another program has a port there."""
    assert run(35, bad_day=True, small=True).problem == ""


@pytest.mark.release(seconds=350)
@pytest.mark.parametrize("seeds", RELEASE_SEEDS, ids=lambda seeds: f"{seeds[0]}..{seeds[-1]}")
def test_many_seeds_pass_and_exercise_every_rule_and_fault(seeds: range) -> None:
    results = [run(seed) for seed in seeds]
    assert {result.seed: result.problem for result in results if result.problem} == {}
    assert set(sum((result.counts["checks"] for result in results), Counter())) >= set(Rule) - OF_TRUTH
    assert set(sum((result.counts["faults"] for result in results), Counter())) - set(KINDS) == set(WEIGHTS)


def test_seed_gives_the_same_trace_twice_and_in_another_process() -> None:
    first, second = run(7, 8.0), run(7, 8.0)
    arguments = [sys.executable, "-m", "tests.disorder", "--simulated", "--seeds", "7", "--seconds", "8", "--show"]
    other = subprocess.run(arguments, cwd=ROOT, env=os.environ, capture_output=True, text=True, check=True)
    assert first.counts["faults"] and first.counts["changes"]
    assert first.digest == second.digest
    assert f"seed 7: digest {first.digest}" in other.stdout


def test_failing_seed_is_reported_and_the_next_one_runs(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def crash_or_spin(self: running.Disorder, *_: object) -> None:
        if self._simulation.seed == 1:
            assert signal.setitimer(signal.ITIMER_PROF, 0.001)[0], "the seed's CPU time is not limited"
            while True:
                pass
        raise KeyError("crash")

    monkeypatch.setattr(running.Disorder, "run", crash_or_spin)
    assert command.main(["--simulated", "--seeds", "1..2", "--jobs", "1", "--seconds", "5"]) == 1
    printed = capsys.readouterr().out
    assert "more than 60 s of CPU" in printed and "KeyError: 'crash'" in printed
    assert "replay: ./run disorder --simulated --seeds 2 --seconds 5 --show" in printed
    assert "2 failed: 1 2" in printed
