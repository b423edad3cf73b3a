"""Provides immutable collections whose versions share structure, so that they are cheap to compare. Pure."""

from __future__ import annotations

import zlib
from collections import Counter
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator
from itertools import chain
from typing import Generic, TypeVar

T = TypeVar("T")
H = TypeVar("H", bound=Hashable)
Pair = tuple[T | None, T | None]  # a value before (None: added) and after (None: removed)

_PARTS = 256  # a change copies one part: about 200 values of 50,000


class KeyedCollection(Collection[T]):
    """Holds values with unique keys, in no useful order. Any thread may read it."""

    def __init__(self, key: Callable[[T], str]) -> None:
        self._key = key
        self._parts: list[dict[str, T]] = [{}] * _PARTS

    def __iter__(self) -> Iterator[T]:
        return chain.from_iterable(map(dict.values, self._parts))

    def __len__(self) -> int:
        return sum(map(len, self._parts))

    def __contains__(self, value: object) -> bool:
        return any(value == item for item in self)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, KeyedCollection) and self._parts == other._parts

    def __repr__(self) -> str:
        return f"KeyedCollection({list(self)})"

    def get(self, key: str) -> T | None:
        return self._parts[_part(key)].get(key)

    def updated(self, put: Iterable[T] = (), removed: Iterable[T] = ()) -> KeyedCollection[T]:
        """Returns a copy with `removed` deleted and then `put` added, or this collection if nothing changes."""
        after = KeyedCollection(self._key)
        parts = after._parts = self._parts.copy()
        for value, stays in chain(((item, False) for item in removed), ((item, True) for item in put)):
            key = self._key(value)
            if parts[number := _part(key)] is self._parts[number]:
                parts[number] = parts[number].copy()
            if stays:
                parts[number][key] = value
            else:
                parts[number].pop(key, None)
        return self if after == self else after

    def changes_since(self, old: KeyedCollection[T]) -> Iterator[Pair[T]]:
        for before, after in zip(old._parts, self._parts, strict=True):
            if before is not after:
                yield from ((value, None) for key, value in before.items() if key not in after)
                for key, value in after.items():
                    if (known := before.get(key)) is not value and known != value:
                        yield known, value


def _part(key: str) -> int:
    """Returns the key's bucket. Unlike `hash`, it is the same in every process, so simulations are repeatable."""
    return zlib.crc32(key.encode()) % _PARTS


class ChangeTracker(Generic[T]):
    """Tells how each version of a collection differs from the last. Any but a `KeyedCollection` is walked whole."""

    def __init__(self, key: Callable[[T], str]) -> None:
        self._key = key
        self._given: Collection[T] = ()
        self._known = KeyedCollection(key)

    def advance(self, values: Collection[T]) -> list[Pair[T]]:
        if values is self._given:
            return []
        old = self._known
        self._given = values
        self._known = values if isinstance(values, KeyedCollection) else KeyedCollection(self._key).updated(values)
        return list(self._known.changes_since(old))


def count(counts: Counter[H], keys: Iterable[H], step: int) -> None:
    """Adds `step` for each key, and drops those that reach 0."""
    for key in keys:
        counts[key] += step
        if counts[key] <= 0:
            del counts[key]
