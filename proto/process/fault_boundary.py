"""Runs a planner so that a fault affects only the object that causes it.

A planner computes what should happen to stored objects, such as services. A fault is an exception while it plans one
object, whose id is `owner_id`. The fault is recorded in `faults`, and all other objects are still planned.

A planner that handles objects one at a time uses `FaultBoundary`, or `RoundFaultBoundary` if it visits an object in
several steps. A planner whose output another program accepts or refuses as a whole uses `PartFaultBoundary`.
"""

from __future__ import annotations

import contextlib
import logging
import math
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from itertools import groupby
from typing import Generic, NamedTuple, TypeVar, TypeVarTuple

from proto.process.background_loops import innermost, kind_and_place

logger = logging.getLogger(__name__)

T = TypeVar("T")
Input = TypeVar("Input")
Arguments = TypeVarTuple("Arguments")

ERROR_CHARACTERS_MAX = 300
RETRY_INTERVAL_S_MIN = 15.0
RETRY_TIME_SHARE_MAX = 0.05  # the share of time that retries may take, since they delay other changes


class Rejected(Exception):
    """Reports that a plan was refused, for a reason that may be shown to the object's owner. It holds no secret."""


class Inconclusive(Exception):
    """Reports a failure that is no object's fault, such as a validating program that does not start."""


def describe(error: Exception) -> str:
    """Describes an error. An unexpected one is given by its type and source line, since its text may hold secrets."""
    first_error = innermost(error)
    return str(first_error)[:ERROR_CHARACTERS_MAX] if isinstance(first_error, Rejected) else kind_and_place(error)


class FaultBoundary:
    """Records in `faults` the error of each object that cannot be planned, by id. It is not thread-safe."""

    def __init__(self, planner: str) -> None:
        self.planner = planner
        self.faults: dict[str, str] = {}

    def plan(self, owner_id: str, plan: Callable[[], T], otherwise: Callable[[], T]) -> T:
        """Returns the result of `plan`. If that raises, records the fault and returns the result of `otherwise`."""
        try:
            result = plan()
        except Exception as error:
            self.record(owner_id, error)
            return otherwise()
        self.clear(owner_id)
        return result

    def run(self, owner_id: str, step: Callable[[*Arguments], T], *arguments: *Arguments) -> T | None:
        """Returns the result of `step`. If that raises, records the fault and returns None."""
        return self.plan(owner_id, lambda: step(*arguments), lambda: None)

    @contextlib.contextmanager
    def containing(self, owner_id: str) -> Iterator[None]:
        """Records an error in the block as the object's fault. Unlike a step of `run`, the block may await."""
        try:
            yield
        except Exception as error:
            self.record(owner_id, error)
        else:
            self.clear(owner_id)

    def record(self, owner_id: str, error: Exception) -> None:
        """Records a fault, and logs it if it is new."""
        self._record(owner_id, describe(error), error)

    def _record(self, owner_id: str, text: str, error: Exception) -> None:
        is_rejection = isinstance(innermost(error), Rejected)
        if self.faults.get(owner_id) != text:
            logger.warning(
                "%s cannot plan %s: %s", self.planner, owner_id, text, exc_info=None if is_rejection else error
            )
        self.faults[owner_id] = text

    def clear(self, owner_id: str) -> None:
        if self.faults.pop(owner_id, None) is not None:
            logger.info("%s plans %s again", self.planner, owner_id)

    def keep_only(self, owner_ids: Container[str]) -> None:
        """Forgets the faults of objects that are gone."""
        self.faults = {owner_id: text for owner_id, text in self.faults.items() if owner_id in owner_ids}


class Part(NamedTuple):
    """Names a part of an object that can be left out alone, such as "route 2".

    Without a name, it is the whole object.
    """

    owner_id: str
    name: str = ""


class PartFaultBoundary(FaultBoundary, Generic[Input]):
    """Isolates the faults in a single plan that covers many objects and must fail closed.

    A part that breaks the plan is replaced by the first of its substitutes (`stand_ins`) that works, or is left out.
    The caller plans as usual, and calls `search` only after a failure and for a retry.

    The result depends only on the parts, so all hosts reach the same result, even after a reboot.
    """

    def __init__(self, planner: str, stand_ins: Callable[[Input], Iterable[Input]]) -> None:
        super().__init__(planner)
        self._substitutes_for = stand_ins
        self._failed_parts: dict[Part, tuple[Input, Input | None, Exception]] = {}  # (input, substitute, error)

    def usable(self, parts: Mapping[Part, Input]) -> dict[Part, Input]:
        """Replaces or drops the parts that have failed. A part that has changed since its failure is used again.

        `parts` must include those of all objects in `faults` that still exist.
        """
        self._set_failed_parts(
            {part: failed_part for part, failed_part in self._failed_parts.items() if parts.get(part) == failed_part[0]}
        )
        substituted_parts = (
            (part, self._failed_parts[part][1] if part in self._failed_parts else value)
            for part, value in parts.items()
        )
        return {part: value for part, value in substituted_parts if value is not None}

    def search(self, parts: Mapping[Part, Input], attempt: Callable[[Mapping[Part, Input]], object]) -> bool:
        """Finds the parts that `attempt` fails with, and returns whether `usable` now has another result.

        It adds the parts in their order, by bisection, so a part must come after those that it depends on. If `attempt`
        fails even with no parts, or raises `Inconclusive`, that error propagates and nothing changes.
        """
        accepted_parts: dict[Part, Input] = {}
        failed_parts: dict[Part, tuple[Input, Input | None, Exception]] = {}

        def try_parts(candidates: Mapping[Part, Input]) -> Exception | None:
            try:
                attempt({**accepted_parts, **candidates})
            except Inconclusive:
                raise
            except Exception as error:
                return error
            accepted_parts.update(candidates)
            return None

        def bisect(batch: Sequence[Part]) -> None:
            if (error := try_parts({part: parts[part] for part in batch})) is None:
                return
            if len(batch) > 1:
                bisect(batch[: len(batch) // 2])
                bisect(batch[len(batch) // 2 :])
                return
            working_substitutes = (
                substitute
                for substitute in self._substitutes_for(parts[batch[0]])
                if try_parts({batch[0]: substitute}) is None
            )
            failed_parts[batch[0]] = parts[batch[0]], next(working_substitutes, None), error

        if try_parts(parts) is not None:
            attempt({})
            # Known faults need no bisection.
            for _, batch in groupby(parts, lambda part: part if part in self._failed_parts else None):
                bisect(list(batch))
        previous_parts = self._failed_parts
        self._set_failed_parts(failed_parts)
        return {part: failed_part[:2] for part, failed_part in previous_parts.items()} != {
            part: failed_part[:2] for part, failed_part in failed_parts.items()
        }

    def _set_failed_parts(self, failed_parts: dict[Part, tuple[Input, Input | None, Exception]]) -> None:
        """Stores the failed parts. Each object gets the fault of its first failed part."""
        self._failed_parts = failed_parts
        first_errors = {part.owner_id: (part.name, error) for part, (_, _, error) in reversed(failed_parts.items())}
        for owner_id in self.faults.keys() - first_errors.keys():
            self.clear(owner_id)
        for owner_id, (name, error) in first_errors.items():
            self._record(owner_id, f"{name}: {describe(error)}" if name else describe(error), error)


class RetrySchedule:
    """Decides when a planner retries its faulty objects. The longer a retry takes, the less often it runs."""

    def __init__(self) -> None:
        self.due_s = math.inf

    def take(self, now_s: float) -> bool:
        """Returns whether the pass that begins now is a retry, and consumes that retry."""
        is_due = now_s >= self.due_s
        if is_due:
            self.due_s = math.inf
        return is_due

    def passed(self, started_s: float, now_s: float, *, has_faults: bool) -> None:
        """Schedules the next retry after a planning pass that began at `started_s`."""
        if not has_faults:
            self.due_s = math.inf
        elif self.due_s == math.inf:
            self.due_s = now_s + max(RETRY_INTERVAL_S_MIN, (now_s - started_s) / RETRY_TIME_SHARE_MAX)


class RoundFaultBoundary(FaultBoundary):
    """Tracks faults for a planner that works in rounds, and may visit an object several times or not at all.

    A fault lasts until a whole round has passed without it.
    """

    def __init__(self, planner: str) -> None:
        super().__init__(planner)
        self._failed_ids: set[str] = set()  # ids of the objects that have failed in this round

    def record(self, owner_id: str, error: Exception) -> None:
        if owner_id not in self._failed_ids:
            self._failed_ids.add(owner_id)
            super().record(owner_id, error)

    def clear(self, owner_id: str) -> None:
        """Does nothing, because one successful step says nothing about the object's other steps."""

    def end_round(self) -> None:
        for owner_id in self.faults.keys() - self._failed_ids:
            super().clear(owner_id)
        self._failed_ids = set()

    def reset(self) -> None:
        self.faults = {}
        self._failed_ids = set()


class _NoBoundary(RoundFaultBoundary):
    def record(self, owner_id: str, error: Exception) -> None:
        raise error


NO_BOUNDARY: RoundFaultBoundary = _NoBoundary("")  # for a caller that handles errors itself, such as a command
