"""What readers derive from a table and keep, such as further indexes: it costs what has changed since they last asked.

None of it is replicated, and a host that never asks pays nothing. It follows the table itself, not the batches that
watchers get, so it is also right within `Store.rehearsal`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Generic, Protocol, TypeVar

from google.protobuf.message import Message

from raft.schema import Key

M = TypeVar("M", bound=Message)


class Derived(Protocol):
    def change(self, identifier: str, before: Any, after: Any) -> None:
        """One object; None where it did not or does not exist."""


class Changed(Generic[M]):
    """The objects of a table that were written since `take`, in order, each as it was then.

    `lost`: nobody took them for so long that the table has stopped noting them."""

    def __init__(self) -> None:
        self.before: dict[str, M | None] = {}
        self.lost = False

    def take(self) -> dict[str, M | None]:
        taken, self.before = self.before, {}
        return taken


class Groups:
    """An index: ids by key, in the order of the table."""

    def __init__(self, keys_of: Callable[[Any], Iterable[Key]]) -> None:
        self.ids: dict[Key, dict[str, None]] = {}
        self._keys_of = keys_of

    def change(self, identifier: str, before: Any, after: Any) -> None:
        for key in self._keys_of(before) if before is not None else ():
            if (group := self.ids.get(key)) is not None:
                group.pop(identifier, None)
                if not group:
                    del self.ids[key]
        for key in self._keys_of(after) if after is not None else ():
            self.ids.setdefault(key, {})[identifier] = None


class Matching:
    """The objects that meet a condition, in the order of the table."""

    def __init__(self, matches: Callable[[Any], object]) -> None:
        self.found: dict[str, Any] = {}
        self._matches = matches

    def change(self, identifier: str, before: Any, after: Any) -> None:
        self.found.pop(identifier, None)
        if after is not None and self._matches(after):
            self.found[identifier] = after
