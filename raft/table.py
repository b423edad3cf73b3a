"""Implements an in-memory table, with lookups by id, secondary index and unique key.

A parsed message takes 7 to 17 times its serialised size. So a large table keeps further objects serialised ("packed")
until something iterates over it, as the leader's planners do. From then on it keeps all of them parsed.

A "follower" here is a reader that tracks the table's changes (`Table.follow`), not a Raft role.
"""

from __future__ import annotations

import threading
import weakref
from collections.abc import Callable, Hashable, Iterable, Iterator
from typing import Any, Generic, TypeVar, cast

from google.protobuf.message import Message

from raft.derived import Changed, Derived, Groups, Matching, Ordered
from raft.schema import Key, Kind

M = TypeVar("M", bound=Message)
D = TypeVar("D", bound=Derived)

PARSED_MAX = 1024  # objects beyond this count are packed
DERIVED_MAX = 64  # derived structures per table; beyond this, the oldest is dropped
NOTED_MAX = 4096  # a follower may fall behind by this many changed objects plus a quarter of the table
HELD_BYTES_MAX = 16 << 20  # total size of the deleted objects that `hold_for_followers` keeps for a follower


class Table(Generic[M]):
    """Holds the objects of one kind. They are shared, so copy an object before changing it."""

    def __init__(self, kind: Kind) -> None:
        self.kind = kind
        self._objects: dict[str, Any] = {}  # M, or bytes where it is packed
        self._indexes: dict[str, dict[Key, dict[str, None]]] = {name: {} for name in kind.indexes}
        self._unique: dict[str, dict[Key, str]] = {name: {} for name in kind.unique}
        self._has_packed = False
        # Shared with copies of the table, since packing saves nothing if one of them keeps the objects parsed.
        self._packing_disabled = threading.Event()
        self._followers: list[weakref.ref[Changed[M]]] = []
        self._derived: dict[Hashable, tuple[Any, Changed[M]]] = {}

    def copied(self) -> Table[M]:
        """Returns an independent table that shares the same objects."""
        copy = Table[M](self.kind)
        copy._objects = self._objects.copy()
        copy._has_packed = self._has_packed
        copy._packing_disabled = self._packing_disabled
        copy._indexes = {
            name: {key: bucket.copy() for key, bucket in index.items()} for name, index in self._indexes.items()
        }
        copy._unique = {name: holders.copy() for name, holders in self._unique.items()}
        return copy

    def __len__(self) -> int:
        return len(self._objects)

    def __iter__(self) -> Iterator[M]:
        """Iterates over the current objects. The table may change meanwhile."""
        if self._has_packed:
            self._unpack()
        return iter(list(self._objects.values()))

    def __contains__(self, identifier: object) -> bool:
        return identifier in self._objects

    def get(self, identifier: str) -> M | None:
        """Returns the object with this id."""
        stored = self._objects.get(identifier)
        return cast(M, self.kind.message.FromString(stored)) if type(stored) is bytes else stored

    def by(self, index: str, key: Key) -> list[M]:
        """Returns the objects under `key` in a secondary index (raft/schema.py).

        Raises KeyError for an unknown index.
        """
        if self._has_packed:
            self._unpack()
        return list(map(self._objects.__getitem__, self._indexes[index].get(key, ())))

    def index_keys(self, index: str) -> list[Key]:
        """Returns the keys under which `by` finds objects."""
        return list(self._indexes[index])

    def unique(self, name: str, key: Key) -> M | None:
        """Returns the object with a unique key (raft/schema.py), or None. Raises KeyError for an unknown `name`."""
        holder = self._unique[name].get(key)
        return None if holder is None else self.get(holder)

    def by_id(self) -> dict[str, M]:
        """Returns all objects by id, which is much faster than iterating."""
        if self._has_packed:
            self._unpack()
        return self._objects.copy()

    def ids_by(self, index: str, key: Key) -> list[str]:
        """Returns the ids of the objects that `by` finds."""
        return list(self._indexes[index].get(key, ()))

    # ---- derived data (raft/derived.py) -------------------------------------------------------
    # The function argument is the cache key, so it must be the same object each time: no lambda, no partial. It
    # must depend on nothing but the object.

    def where(self, matches: Callable[[M], object]) -> list[M]:
        """Returns all objects that match."""
        return list(self.derived(Matching, matches).found.values())

    def grouped(self, keys_of: Callable[[M], Iterable[Key]], key: Key) -> list[M]:
        """Works like `by`, with an index that the caller defines."""
        return list(map(self._objects.__getitem__, self.derived(Groups, keys_of).ids.get(key, ())))

    def group_keys(self, keys_of: Callable[[M], Iterable[Key]]) -> list[Key]:
        """Returns the keys under which `grouped` finds objects."""
        return list(self.derived(Groups, keys_of).ids)

    def after(self, key_of: Callable[[M], str], key: str) -> Iterator[M]:
        """Lazily yields the objects with a greater key, in key order. Consume them before the table changes."""
        return map(self._objects.__getitem__, self.derived(Ordered, key_of).after(key))

    def derived(self, make: Callable[..., D], *arguments: Hashable) -> D:
        """Returns the cached `make(*arguments)`, updated with all changes. The first call scans the table."""
        key = (make, *arguments)
        cache_entry = self._derived.get(key)
        if cache_entry is None or cache_entry[1].lost:
            new_data = make(*arguments)
            for identifier, stored in self.by_id().items():
                new_data.change(identifier, None, stored)
            if cache_entry is None and len(self._derived) >= DERIVED_MAX:
                del self._derived[next(iter(self._derived))]
            self._derived[key] = (new_data, self.follow())
            return new_data
        cached_data: D = cache_entry[0]
        if cache_entry[1].before:
            cache_entry[1].lost = True  # forces a rebuild if the update fails halfway
            for identifier, before in cache_entry[1].take().items():
                cached_data.change(identifier, before, self._objects.get(identifier))
            cache_entry[1].lost = False
        return cached_data

    def follow(self) -> Changed[M]:
        """Returns a record of all future writes, which is maintained while the caller holds it."""
        if self._has_packed:
            self._unpack()
        self._packing_disabled.set()
        change_record = Changed[M]()
        self._followers.append(weakref.ref(change_record))
        return change_record

    # ---- only for the store -------------------------------------------------------------------

    def holder(self, name: str, key: Key) -> str | None:
        """Returns the id of the object that `unique` finds."""
        return self._unique[name].get(key)

    def count_by(self, index: str, key: Key) -> int:
        """Returns how many objects `by` finds."""
        return len(self._indexes[index].get(key, ()))

    def hold_for_followers(self, value: object, size_bytes: int) -> None:
        """Keeps something in memory until each follower has read the changes so far."""
        for follower in tuple(self._followers):
            if (change_record := follower()) is not None:
                change_record.held.append(value)
                change_record.held_bytes += size_bytes
                if change_record.held_bytes > HELD_BYTES_MAX:
                    change_record.before = {}
                    change_record.held = []
                    change_record.lost = True
                    self._followers.remove(follower)

    def held(self) -> list[M | bytes]:
        """Returns all objects in their stored form, parsed or packed."""
        return list(self._objects.values())

    def replace(self, identifier: str, after: Message | None, content: bytes = b"") -> M | None:
        """Stores or removes an object, and returns the previous one. `content` is `after` serialised, for packing."""
        before = None
        has_keys = self._indexes or self._unique
        if identifier in self._objects:
            before = self.get(identifier)
            del self._objects[identifier]
            if has_keys:
                self._unindex(identifier, before)
        if after is not None:
            if content and len(self._objects) >= PARSED_MAX and not self._packing_disabled.is_set():
                self._objects[identifier] = content
                self._has_packed = True
            else:
                self._objects[identifier] = after
            if has_keys:
                self._index(identifier, after)
        if self._followers:
            self._notify_followers(identifier, before)
        return before

    def _notify_followers(self, identifier: str, before: M | None) -> None:
        changes_max = NOTED_MAX + len(self._objects) // 4
        for follower in tuple(self._followers):
            change_record = follower()
            if change_record is None:
                self._followers.remove(follower)
            elif len(previous_values := change_record.before) < changes_max:
                previous_values[identifier] = previous_values.pop(identifier, before)
            else:
                change_record.before = {}
                change_record.held = []
                change_record.lost = True
                self._followers.remove(follower)

    def _unpack(self) -> None:
        self._packing_disabled.set()
        self._objects = {identifier: self.get(identifier) for identifier in self._objects}
        self._has_packed = False

    def _unindex(self, identifier: str, stored: M | None) -> None:
        for name, keys_of in self.kind.indexes.items():
            index = self._indexes[name]
            for key in keys_of(stored):
                bucket = index[key]
                bucket.pop(identifier, None)
                if not bucket:
                    del index[key]
        for name, key_of in self.kind.unique.items():
            unique_key = key_of(stored)
            # Another object of the same transaction may have taken the key over already.
            if self._unique[name].get(unique_key) == identifier:
                del self._unique[name][unique_key]

    def _index(self, identifier: str, stored: Message) -> None:
        for name, keys_of in self.kind.indexes.items():
            for key in keys_of(stored):
                self._indexes[name].setdefault(key, {})[identifier] = None
        for name, key_of in self.kind.unique.items():
            unique_key = key_of(stored)
            if unique_key is not None:
                self._unique[name][unique_key] = identifier


class Listing:
    """Lists the objects of some tables at one moment, with their table names, without unpacking the tables."""

    def __init__(self, tables: Iterable[Table[Any]]) -> None:
        self._contents = [(table.kind, table.held()) for table in tables]

    def __eq__(self, other: object) -> bool:
        return isinstance(other, list | Listing) and list(self) == list(other)

    def __len__(self) -> int:
        return sum(len(table_objects) for _, table_objects in self._contents)

    def __iter__(self) -> Iterator[tuple[str, Message]]:
        for kind, table_objects in self._contents:
            for stored in table_objects:
                yield kind.table, kind.message.FromString(stored) if isinstance(stored, bytes) else stored
