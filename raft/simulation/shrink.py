"""Minimises a failing run of the Raft simulator by removing classes of faults, then single faults, while it fails.

A run's "plan" is the schedule of faults that its random seed determines.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from raft.simulation.plan import CLASSES, Plan, plan_of, positions_of

RUNS_MAX = 150


@dataclass(frozen=True)
class ShrinkResult:
    """Holds the omitted classes (`without`), the remaining faults (`only`) and the resulting violation."""

    without: tuple[str, ...]
    only: tuple[int, ...]
    violation: str
    runs: int

    def plan(self, seed: int) -> Plan:
        return plan_of(seed, self.without, self.only)


def shrink(seed: int, violation_of: Callable[[Plan], str], runs_max: int = RUNS_MAX) -> ShrinkResult:
    """Minimises a seed's faults. Raises ValueError if the seed does not fail.

    `violation_of` runs a plan, and returns its violation or an empty string.
    """
    return _Search(seed, violation_of, runs_max).result()


class _Search:
    def __init__(self, seed: int, violation_of: Callable[[Plan], str], runs_max: int) -> None:
        self._seed = seed
        self._violation_of = violation_of
        self._runs_max = runs_max
        self._runs = 0
        self._without: tuple[str, ...] = ()
        self._only = positions_of(plan_of(seed))
        self._violation = violation_of(plan_of(seed))
        if not self._violation:
            raise ValueError(f"seed {seed} does not fail")

    def result(self) -> ShrinkResult:
        self._leave_out_classes()
        self._leave_out_faults()
        self._leave_out_classes()
        return ShrinkResult(self._without, self._only, self._violation, self._runs)

    def _fails(self, without: tuple[str, ...], only: tuple[int, ...]) -> bool:
        if self._runs >= self._runs_max:
            return False
        self._runs += 1
        violation = self._violation_of(plan_of(self._seed, without, only))
        if violation:
            self._without = without
            self._only = only
            self._violation = violation
        return bool(violation)

    def _leave_out_classes(self) -> None:
        present_classes = plan_of(self._seed, self._without).classes
        for name in CLASSES:
            if name in present_classes:
                without = (*self._without, name)
                remaining_faults = positions_of(plan_of(self._seed, without, self._only))
                self._fails(without, remaining_faults)

    def _leave_out_faults(self) -> None:
        """Tries to remove halves of the faults, then quarters, and so on down to single ones."""
        size = (len(self._only) + 1) // 2
        while size:
            start = 0
            while start < len(self._only):
                if not self._fails(self._without, self._only[:start] + self._only[start + size :]):
                    start += size
            size = size // 2
