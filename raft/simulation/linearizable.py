"""Checks whether the history of one register is linearizable.

It uses the search of Wing and Gong (Testing and verifying concurrent objects, 1993) with Lowe's memoisation (Testing
for linearizability, 2017). Operations are ordered one by one, trying only those that may come next, and no pair of
completed operations and value is visited twice. Registers are independent, so each is checked alone (locality, Herlihy
and Wing 1990).
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

STEPS_MAX = 2_000_000
FOREVER = float("inf")

Kind = Literal["read", "write", "compare-and-set"]


@dataclass(frozen=True, slots=True)
class Operation:
    """Records one operation on a register. Values are unique strings, and the initial value is None.

    `value` is the value read or written, and `expected` the one that a compare-and-set requires. If the outcome is
    unknown, `succeeded` is None and `returned` is FOREVER. Omit reads whose outcome is unknown.
    """

    invoked: float
    returned: float
    kind: Kind
    value: str | None
    expected: str | None = None
    succeeded: bool | None = True


class TooComplex(Exception):
    """Reports that the search reached its limit without a result."""


def explain(operations: Sequence[Operation], steps_max: int = STEPS_MAX) -> list[Operation] | None:
    """Returns a valid linearization, or None if there is none. Raises TooComplex after `steps_max`."""
    sorted_operations = sorted(operations, key=lambda operation: operation.invoked)
    total = len(sorted_operations)
    done_mask = 0  # bit mask of the operations that are already ordered
    value = None
    visited: set[tuple[int, str | None]] = set()
    order: list[tuple[int, str | None, list[int]]] = []  # (position, value before it, untried choices)
    choices = _next_candidates(sorted_operations, done_mask)
    for _ in range(steps_max):
        if len(order) == total:
            return [sorted_operations[position] for position, _, _ in order]
        while choices:
            position = choices.pop()
            is_legal, next_value = _step(sorted_operations[position], value)
            if is_legal and (done_mask | 1 << position, next_value) not in visited:
                break
        else:
            if not order:
                return None
            position, value, choices = order.pop()
            done_mask &= ~(1 << position)
            continue
        order.append((position, value, choices))
        done_mask |= 1 << position
        value = next_value
        visited.add((done_mask, value))
        choices = _next_candidates(sorted_operations, done_mask)
    raise TooComplex(f"{total} operations on one register")


def _next_candidates(sorted_operations: Sequence[Operation], done_mask: int) -> list[int]:
    """Returns the remaining operations that began before any of them ended, with the earliest to end last."""
    first_end = FOREVER
    candidates: list[int] = []
    start = ((done_mask + 1) & ~done_mask).bit_length() - 1  # the first operation that is not done
    for position in range(start, len(sorted_operations)):
        operation = sorted_operations[position]
        if operation.invoked > first_end:
            break
        if not done_mask >> position & 1:
            first_end = min(first_end, operation.returned)
            candidates.append(position)
    candidates = [position for position in candidates if sorted_operations[position].invoked <= first_end]
    candidates.sort(key=lambda position: sorted_operations[position].returned, reverse=True)
    return candidates


def _step(operation: Operation, value: str | None) -> tuple[bool, str | None]:
    """Returns whether the operation is legal on this value, and the resulting value."""
    if operation.kind == "read":
        return value == operation.value, value
    if operation.kind == "write":
        return True, operation.value
    matches = value == operation.expected
    if operation.succeeded is not None and operation.succeeded != matches:
        return False, value
    return True, operation.value if matches else value
