"""Decides whether `exec` and `run` pass on their standard input without -i, as Compose does."""

from __future__ import annotations

import os
import select
import stat
import sys
from contextlib import suppress
from pathlib import Path

from cli.printing import output


def is_given(with_no_tty: bool) -> bool:
    """Returns whether a file or pipe was given to this very command, or with Compose's -T. An inherited one may feed a
    script's loop, which must not lose its lines; if that has data, this warns."""
    with suppress(OSError, ValueError, AttributeError):  # there is none
        info = os.fstat(descriptor := sys.stdin.fileno())
        is_file = stat.S_ISREG(info.st_mode)
        if not ((is_file and info.st_size) or stat.S_ISFIFO(info.st_mode)):
            return False
        if with_no_tty or not _may_be_inherited(info) or (is_file and os.lseek(descriptor, 0, os.SEEK_CUR) == 0):
            return True
        if not is_file and _has_data(descriptor):
            output.warn("the command does not get standard input; add -i if it should")
    return False


def _may_be_inherited(info: os.stat_result) -> bool:
    try:
        return os.path.samestat(info, Path(f"/proc/{os.getppid()}/fd/0").stat())
    except OSError:
        return True


def _has_data(descriptor: int) -> bool:
    (poll := select.poll()).register(descriptor, select.POLLIN)
    return any(events & select.POLLIN for _, events in poll.poll(0))
