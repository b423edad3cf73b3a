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

_BUCKET_COUNT = 256  # a change copies one bucket: about 200 of 50,000 values


class KeyedCollection(Collection[T]):
    """Holds values with unique keys, in no useful order. Any thread may read it."""

    def __init__(self, key: Callable[[T], str]) -> None:
        self._key = key
        self._buckets: list[dict[str, T]] = [{}] * _BUCKET_COUNT

    def __iter__(self) -> Iterator[T]:
        return chain.from_iterable(map(dict.values, self._buckets))

    def __len__(self) -> int:
        return sum(map(len, self._buckets))

    def __contains__(self, value: object) -> bool:
        return any(value == item for item in self)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, KeyedCollection) and self._buckets == other._buckets

    def __repr__(self) -> str:
        return f"KeyedCollection({list(self)})"

    def get(self, key: str) -> T | None:
        return self._buckets[_bucket_of(key)].get(key)

    def updated(self, put: Iterable[T] = (), removed: Iterable[T] = ()) -> KeyedCollection[T]:
        """Returns a copy with `removed` deleted and then `put` added, or this collection if nothing changes."""
        after = KeyedCollection(self._key)
        buckets = after._buckets = self._buckets.copy()
        for value, is_put in chain(((item, False) for item in removed), ((item, True) for item in put)):
            key = self._key(value)
            if buckets[number := _bucket_of(key)] is self._buckets[number]:
                buckets[number] = buckets[number].copy()
            if is_put:
                buckets[number][key] = value
            else:
                buckets[number].pop(key, None)
        return self if after == self else after

    def changes_since(self, old: KeyedCollection[T]) -> Iterator[Pair[T]]:
        for before, after in zip(old._buckets, self._buckets, strict=True):
            if before is not after:
                yield from ((value, None) for key, value in before.items() if key not in after)
                for key, value in after.items():
                    if (previous := before.get(key)) is not value and previous != value:
                        yield previous, value


def _bucket_of(key: str) -> int:
    """Returns the key's bucket. Unlike `hash`, it is the same in every process, so simulations are repeatable."""
    return zlib.crc32(key.encode()) % _BUCKET_COUNT


class ChangeTracker(Generic[T]):
    """Reports how each version of a collection differs from the previous one.

    Collections other than a `KeyedCollection` are scanned in full.
    """

    def __init__(self, key: Callable[[T], str]) -> None:
        self._key = key
        self._last_input: Collection[T] = ()
        self._current = KeyedCollection(key)

    def advance(self, values: Collection[T]) -> list[Pair[T]]:
        if values is self._last_input:
            return []
        old = self._current
        self._last_input = values
        self._current = values if isinstance(values, KeyedCollection) else KeyedCollection(self._key).updated(values)
        return list(self._current.changes_since(old))


def count(counts: Counter[H], keys: Iterable[H], step: int) -> None:
    """Adds `step` for each key, and drops those that reach 0."""
    for key in keys:
        counts[key] += step
        if counts[key] <= 0:
            del counts[key]
