"""Maintains data derived from a table, such as extra indexes, at a cost proportional to the changes.

The data are not replicated, and cost nothing until they are requested. They are updated from the table's own writes
rather than from change notifications, so they are also correct while `Store.rehearsal` applies transactions
tentatively.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterable, Iterator
from operator import itemgetter
from typing import Any, Generic, Protocol, TypeVar

from google.protobuf.message import Message

from raft.schema import Key

M = TypeVar("M", bound=Message)
R = TypeVar("R", bound=tuple[Any, ...])


class Derived(Protocol):
    def change(self, identifier: str, before: Any, after: Any) -> None:
        """Records a change to one object. `before` is None for a creation, and `after` for a deletion."""


class Changed(Generic[M]):
    """Collects the previous values of the objects written since the last `take`, in order.

    `lost` is set if the reader fell so far behind that the table stopped recording.
    """

    def __init__(self) -> None:
        self.before: dict[str, M | None] = {}
        self.lost = False
        # Strong references that keep alive the deleted objects to which the objects in `before` still refer.
        self.held: list[object] = []
        self.held_bytes = 0
        self._previously_held: list[object] = []

    def take(self) -> dict[str, M | None]:
        """Returns the previous values by id, and starts a new collection."""
        previous_values = self.before
        self.before = {}
        self._previously_held = self.held
        self.held = []
        self.held_bytes = 0
        return previous_values


class Groups:
    """Indexes object ids by key, in the order of the table."""

    def __init__(self, keys_of: Callable[[Any], Iterable[Key]]) -> None:
        self.ids: dict[Key, dict[str, None]] = {}
        self._keys_of = keys_of

    def change(self, identifier: str, before: Any, after: Any) -> None:
        if before is not None:
            for key in self._keys_of(before):
                if (group := self.ids.get(key)) is not None:
                    group.pop(identifier, None)
                    if not group:
                        del self.ids[key]
        if after is not None:
            for key in self._keys_of(after):
                self.ids.setdefault(key, {})[identifier] = None


class SortedRows(Generic[R]):
    """Keeps tuples sorted. Rows added before the first read, such as a whole table, are sorted in one pass."""

    def __init__(self) -> None:
        self._rows: list[R] = []
        self._sorted = False

    @property
    def rows(self) -> list[R]:
        """Returns the sorted rows, which the caller must not modify."""
        if not self._sorted:
            self._rows.sort()
            self._sorted = True
        return self._rows

    def add(self, row: R) -> None:
        if self._sorted:
            insort(self._rows, row)
        else:
            self._rows.append(row)

    def remove(self, prefix: tuple[Any, ...]) -> None:
        """Removes the one row with this prefix."""
        del self.rows[bisect_left(self.rows, prefix)]


class Ordered:
    """Keeps ids sorted by a key."""

    def __init__(self, key_of: Callable[[Any], str]) -> None:
        self._key_of = key_of
        self._ids = SortedRows[tuple[str, str]]()  # (key, id)

    def change(self, identifier: str, before: Any, after: Any) -> None:
        old_row, new_row = (
            None if stored is None else (self._key_of(stored), identifier) for stored in (before, after)
        )
        if old_row is not None and old_row != new_row:
            self._ids.remove(old_row)
        if new_row is not None and old_row != new_row:
            self._ids.add(new_row)

    def after(self, key: str) -> Iterator[str]:
        """Returns the ids whose keys are greater than `key`, in key order."""
        rows = self._ids.rows
        return (rows[position][1] for position in range(bisect_right(rows, key, key=itemgetter(0)), len(rows)))


class Matching:
    """Tracks the objects that meet a condition, in table order."""

    def __init__(self, matches: Callable[[Any], object]) -> None:
        self.found: dict[str, Any] = {}
        self._matches = matches

    def change(self, identifier: str, before: Any, after: Any) -> None:
        self.found.pop(identifier, None)
        if after is not None and self._matches(after):
            self.found[identifier] = after
