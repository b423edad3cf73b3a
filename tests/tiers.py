"""The tier of this run, and the marks that tests must have. CONTRIBUTING.md says where a new test belongs."""

from __future__ import annotations

import contextlib
import os
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, TypeVar

import pytest

from lab.cluster import Lab

T = TypeVar("T")

# ./run sets both variables. The tier `feature` has the tests of `all`, with the short counts of `scaled`.
TIER = os.environ.get("FAIRWAY_TEST_TIER", "full")
assert TIER in ("default", "rest", "full", "feature", "release", "all"), f"there is no tier {TIER}"
PRIVILEGED = os.geteuid() == 0 and not os.environ.get("FAIRWAY_TEST_UNPRIVILEGED")
ROOT_MARKS = frozenset(["root", "lab"])
ROOT_PROGRAMS = frozenset(["containerd", "losetup", "mount", "nsenter", "unshare"])

_running: list[pytest.Item] = []


def scaled(short: T, long: T) -> T:
    """The number of examples, seeds or rounds: `long` in the tiers `all` and `release`, otherwise `short`."""
    return long if TIER in ("all", "release") else short


def marks(item: pytest.Item) -> set[str]:
    return {mark.name for mark in item.iter_markers()}


def stated_s(item: pytest.Item) -> float:
    """A slow test may say how long it takes, by `pytest.mark.release(seconds=300)`. Returns 0 for the others."""
    return max((mark.kwargs.get("seconds", 0) for mark in item.iter_markers("release")), default=0)


def named_files(config: pytest.Config) -> set[Path]:
    paths = ((config.invocation_params.dir / argument.partition("::")[0]).resolve() for argument in config.args)
    return {path for path in paths if path.is_file()}


def require(mark: str, action: str) -> None:
    """Fails the running test unless it has the mark. `lab` includes `root`."""
    for item in _running:
        if marks(item).isdisjoint({mark, "lab"}):
            pytest.fail(f"this test {action}, so it needs pytest.mark.{mark}; see CONTRIBUTING.md", pytrace=False)


@contextlib.contextmanager
def running(item: pytest.Item) -> Iterator[None]:
    _running.append(item)
    try:
        yield
    finally:
        _running.pop()


def enforce_marks() -> None:
    """Without this, a test that lacks its mark would pass for root and fail for everyone else."""
    start_process, open_lab = subprocess.Popen.__init__, Lab.__init__

    def checked_process(self: subprocess.Popen[Any], args: Sequence[Any] | str, *more: Any, **options: Any) -> None:
        if isinstance(args, list | tuple) and args and args[0] in ROOT_PROGRAMS:
            require("root", f"runs {args[0]}")
        start_process(self, args, *more, **options)

    def checked_lab(self: Lab, *arguments: Any) -> None:
        require("lab", "uses a lab")
        open_lab(self, *arguments)

    subprocess.Popen.__init__ = checked_process
    Lab.__init__ = checked_lab
