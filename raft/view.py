"""Filters a store down to the objects that one reader may see, with the same read methods."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any, TypeVar

from google.protobuf.message import Message

from raft.schema import Key, meta_of
from raft.store import Store, Table

M = TypeVar("M", bound=Message)

Show = Callable[[Any], Any]  # returns the object, a copy without some of its fields, or None if it is hidden


class StoreView(Store):
    """Reads through to a store. It has no tables of its own, so inherited methods that need them fail."""

    def __init__(self, store: Store, show: Show, named: Store | None = None) -> None:
        """Filters each object with `show`. `named` has the objects that a request may refer to (default: this view)."""
        self.unfiltered = unfiltered(store)
        self.named = named or self
        self.show = show

    @property
    def revision(self) -> int:  # type: ignore[override]
        return self.unfiltered.revision

    def table(self, message: type[M]) -> Table[M]:
        return _TableView(self.unfiltered.table(message), self.show)

    async def changed(self, since_revision: int) -> int:
        return await self.unfiltered.changed(since_revision)


def unfiltered(store: Store) -> Store:
    """Returns the store with all objects, for checks across tenants. Callers must not reveal what `store` hides."""
    return store.unfiltered if isinstance(store, StoreView) else store


def caller_view(store: Store) -> Store:
    """Returns a view of the objects that an API request may refer to by name.

    `store`, with which the request is handled, can be wider: it has all objects that the change could affect.
    """
    return store.named if isinstance(store, StoreView) else store


def would_show(store: Store, message: Message) -> bool:
    """Returns whether the reader of `store` could see this object if it were stored."""
    return not isinstance(store, StoreView) or store.show(message) is not None


class _TableView(Table[M]):
    def __init__(self, table: Table[M], show: Show) -> None:
        self.kind = table.kind
        self._table = table
        self._show = show

    def __len__(self) -> int:
        return len(self._only_visible(self._table))

    def __iter__(self) -> Iterator[M]:
        return iter(self._only_visible(self._table))

    def __contains__(self, identifier: object) -> bool:
        return isinstance(identifier, str) and self.get(identifier) is not None

    def get(self, identifier: str) -> M | None:
        return self._if_visible(self._table.get(identifier))

    def by(self, index: str, key: Key) -> list[M]:
        return self._only_visible(self._table.by(index, key))

    def index_keys(self, index: str) -> list[Key]:
        return [key for key in self._table.index_keys(index) if self.by(index, key)]

    def unique(self, name: str, key: Key) -> M | None:
        return self._if_visible(self._table.unique(name, key))

    def by_id(self) -> dict[str, M]:
        return {meta_of(visible_object).id: visible_object for visible_object in self}

    def ids_by(self, index: str, key: Key) -> list[str]:
        return [meta_of(visible_object).id for visible_object in self.by(index, key)]

    def where(self, matches: Callable[[M], object]) -> list[M]:
        return self._only_visible(self._table.where(matches))

    def grouped(self, keys_of: Callable[[M], Iterable[Key]], key: Key) -> list[M]:
        return self._only_visible(self._table.grouped(keys_of, key))

    def group_keys(self, keys_of: Callable[[M], Iterable[Key]]) -> list[Key]:
        return [key for key in self._table.group_keys(keys_of) if self.grouped(keys_of, key)]

    def after(self, key_of: Callable[[M], str], key: str) -> Iterator[M]:
        return (
            visible_object
            for visible_object in map(self._show, self._table.after(key_of, key))
            if visible_object is not None
        )

    def _if_visible(self, stored: M | None) -> M | None:
        return None if stored is None else self._show(stored)

    def _only_visible(self, stored: Iterable[M]) -> list[M]:
        return [visible_object for visible_object in map(self._show, stored) if visible_object is not None]
