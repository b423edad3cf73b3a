"""Decides whether `exec` and `run` pass on their standard input without -i, as Compose does."""

from __future__ import annotations

import os
import re
import select
import stat
import sys
from contextlib import suppress
from pathlib import Path

from cli.printing import output

ANCESTORS_MAX = 8
SCRIPT_BYTES_MAX = 1 << 20
_OWN_DESCRIPTOR_MIN = 10  # from here on, a shell keeps its script and what a redirection has replaced
_LOOP = re.compile(rb"\|\s*while\s.{0,80}\bread\b")


def is_given(with_no_tty: bool) -> bool:
    """Returns whether a file or pipe is meant for this command. An inherited one may feed a script's loop, which must
    not lose its lines. Compose's -T decides in case of doubt. Warns if it withholds data that may be missed."""
    with suppress(OSError, ValueError, AttributeError):  # there is none
        info = os.fstat(descriptor := sys.stdin.fileno())
        is_file = stat.S_ISREG(info.st_mode)
        if not ((is_file and info.st_size) or stat.S_ISFIFO(info.st_mode)):
            return False
        if not _may_be_inherited(info):
            return True
        if is_file:
            if not (offset_bytes := os.lseek(descriptor, 0, os.SEEK_CUR)):
                return True
            may_be_missed = with_no_tty and offset_bytes < info.st_size
        elif with_no_tty and not _feeds_loop(info):
            return True
        else:
            may_be_missed = _has_data(descriptor)
        if may_be_missed:
            output.warn("the command does not get standard input; add -i if it should")
    return False


def _feeds_loop(pipe: os.stat_result) -> bool:
    """Returns whether a shell above this process takes lines from the pipe; False if /proc does not show that."""
    with suppress(OSError, ValueError, KeyError):
        process = Path(f"/proc/{os.getppid()}")
        for _ in range(ANCESTORS_MAX):
            if not os.path.samestat(pipe, (process / "fd/0").stat()):
                break
            if _has_read_lines(process):
                is_redirected = any(each.is_fifo() for each in _own_inputs(process))
                return not is_redirected and (_has_loop(process) or _has_loop(_parent(process)))
            process = _parent(process)
    return False


def _has_read_lines(process: Path) -> bool:
    """Recognises `read`, which takes one byte in each call. The counters of a pipeline's subshell begin at zero."""
    counters = dict(line.split(": ") for line in (process / "task" / process.name / "io").read_text().splitlines())
    return counters["rchar"] == counters["syscr"] != "0"


def _has_loop(shell: Path) -> bool:
    """Looks into its script, since a short substitution such as $(id -u) leaves the same counters as `read`."""
    for path in filter(Path.is_file, [shell / "cmdline", *_own_inputs(shell)]):
        with path.open("rb") as script:
            if _LOOP.search(script.read(SCRIPT_BYTES_MAX)):
                return True
    return False


def _own_inputs(shell: Path) -> list[Path]:
    own = (each for each in (shell / "fd").iterdir() if int(each.name) >= _OWN_DESCRIPTOR_MIN)
    return [each for each in own if each.lstat().st_mode & stat.S_IRUSR]


def _parent(process: Path) -> Path:
    return process.with_name((process / "stat").read_text().rpartition(")")[2].split()[1])


def _may_be_inherited(info: os.stat_result) -> bool:
    try:
        return os.path.samestat(info, Path(f"/proc/{os.getppid()}/fd/0").stat())
    except OSError:
        return True


def _has_data(descriptor: int) -> bool:
    (poll := select.poll()).register(descriptor, select.POLLIN)
    return any(events & select.POLLIN for _, events in poll.poll(0))
