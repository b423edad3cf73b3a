"""What can happen to a host's own files, and an operator who does what `fairway status` says."""

from __future__ import annotations

import random
import re
import shutil
from collections.abc import Callable
from pathlib import Path


def truncate(path: Path) -> None:
    for file in _files(path):
        _replace(file, file.read_bytes()[: min(file.stat().st_size // 2, 20_000)])


def overwrite(path: Path) -> None:
    for file in _files(path):
        _replace(file, random.Random(file.name).randbytes(file.stat().st_size))


def remove(path: Path) -> None:
    if path.is_dir():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)


def _replace(file: Path, content: bytes) -> None:
    """By a new file: a simulated daemon that was killed still has SQLite's shared memory mapped, in this process."""
    file.unlink()
    file.write_bytes(content)


def _files(path: Path) -> list[Path]:
    return [each for each in (path, *sorted(path.rglob("*"))) if each.is_file()]


DAMAGES: dict[str, Callable[[Path], None]] = {"truncated": truncate, "overwritten": overwrite, "missing": remove}


def commands_in(message: str) -> list[list[str]]:
    """The arguments of each `fairway ...` that a message names, in its order."""
    return [each.split() for each in re.findall(r"`fairway ([^`]+)`", message)]


def follow(message: str, here: Callable[..., str], elsewhere: Callable[..., str] | None, **values: str) -> None:
    """Does the first thing that a message advises and that is possible. `here` and `elsewhere` run a command on the
    host and on a healthy voter, and return its output. `values`: for BACKUP, FILE and ADDRESS."""
    for command in commands_in(message):
        arguments = [values.get(word, word) for word in command]
        if command[:3] == ["host", "token", "create"] and elsewhere is not None:
            values["TOKEN"] = elsewhere(*arguments).strip()
        elif command[0] == "join" and elsewhere is not None:
            here(*arguments)
            return
        elif command[:2] == ["cluster", "restore"] and elsewhere is None:
            here(*arguments, "--yes")
            return
