"""Quarantines damaged files as NAME.damaged-UNIX_MS, which Fairway never deletes. All functions block."""

from __future__ import annotations

import itertools
import os
from pathlib import Path

from proto.process import clock, durable

_MARK = ".damaged-"


def place_for(path: Path) -> Path:
    """Returns an unused quarantine name beside `path`."""
    names = (path.with_name(f"{path.name}{_MARK}{unix_ms}") for unix_ms in itertools.count(clock.unix_ms()))
    return next(name for name in names if not os.path.lexists(name))


def set_aside(path: Path) -> Path | None:
    """Quarantines a file or folder, and returns its new path, or None if it does not exist. Raises OSError."""
    if not os.path.lexists(path):
        return None
    durable.rename(path, new_path := place_for(path))
    return new_path


def quarantined_in(folder: Path) -> list[Path]:
    return sorted(folder.glob(f"*{_MARK}*"))
