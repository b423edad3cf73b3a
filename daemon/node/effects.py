"""Tracks whether an API call has changed anything yet. If it has not, it is safe to retry at the next leader."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from contextvars import ContextVar
from dataclasses import dataclass


@dataclass
class Effects:
    happened: bool = False


_current: ContextVar[Effects | None] = ContextVar("effects", default=None)


@contextlib.contextmanager
def track_effects() -> Iterator[Effects]:
    """Collects the effects of the block, including those of the tasks that it starts."""
    token = _current.set(effects := Effects())
    try:
        yield effects
    finally:
        _current.reset(token)


def note_effect() -> None:
    """Marks the current call, if there is one, as having changed something."""
    if (effects := _current.get()) is not None:
        effects.happened = True


def has_had_effect() -> bool:
    return (effects := _current.get()) is not None and effects.happened
