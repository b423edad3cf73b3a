"""Replaces PySyncObj's clock and random generator, and disables its use of pickle.

PySyncObj 0.3.17 reads a global clock and a global random generator. The context manager `ambient` substitutes the
caller's clock and generator, for one block in one thread. Many members with their own clocks can thus share a process
in tests, and every decision depends only on its inputs.

PySyncObj also pickles messages, log entries and dumps, which would let anyone who reaches its port run code. Fairway
uses none of those paths. The functions are disabled so that an overlooked path fails instead of unpickling.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any, NoReturn

import pysyncobj.journal
import pysyncobj.pickle
import pysyncobj.syncobj

from proto.process import clock

_TimeAndRandom = tuple[float | None, Callable[[], float] | None]


class _ThreadOverrides(threading.local):
    now: float | None = None
    random: Callable[[], float] | None = None


_overrides = _ThreadOverrides()


class _RandomOverride:
    """Replaces the `random` module within PySyncObj."""

    @staticmethod
    def random() -> float:
        if _overrides.random is None:
            raise RuntimeError("PySyncObj was called outside of raft.ambient.ambient()")
        return _overrides.random()


def _monotonic() -> float:
    return clock.monotonic_s() if _overrides.now is None else _overrides.now


def _refuse(*_arguments: Any, **_options: Any) -> NoReturn:
    raise RuntimeError("pickle is not used in Fairway (raft/ambient.py)")


class ambient:  # a generator would be ten times slower, and this runs several times per message
    """Makes PySyncObj use the fixed time `now` (seconds) and `random` (uniform in [0, 1)) within the block."""

    __slots__ = ("_current", "_previous")

    def __init__(self, now: float, random: Callable[[], float]) -> None:
        self._current: _TimeAndRandom = (now, random)
        self._previous: _TimeAndRandom = (None, None)

    def __enter__(self) -> None:
        self._previous = (_overrides.now, _overrides.random)
        _overrides.now, _overrides.random = self._current

    def __exit__(self, *_error: object) -> None:
        _overrides.now, _overrides.random = self._previous


def _install() -> None:
    pysyncobj.syncobj.monotonicTime = _monotonic
    pysyncobj.syncobj.random = _RandomOverride
    for name in ("load", "loads", "dump", "dumps"):
        setattr(pysyncobj.pickle, name, _refuse)
    pysyncobj.journal.loads = _refuse
    pysyncobj.journal.dumps = _refuse


_install()
