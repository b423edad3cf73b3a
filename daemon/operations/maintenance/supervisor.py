"""Runs one program of a maintenance run, at most once, and records its output and its end.

`python -I supervisor.py SETTINGS.json` is a process of its own, which outlives fairwayd. It uses only the standard
library, since its program may replace Fairway. It exits only after every process that the program started has ended.
NUMBER identifies the program within its run. Files in the run's folder:

    NUMBER.lock     locked for as long as this process lives
    NUMBER.started  on disk before the program starts; holds the id of the host's boot
    NUMBER.ended    the program's exit status
    output          the output of all programs of the run
"""

from __future__ import annotations

import contextlib
import ctypes
import fcntl
import json
import os
import select
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import Any, BinaryIO

LOCK = ".lock"
STARTED = ".started"
ENDED = ".ended"
OUTPUT = "output"
OUTPUT_BYTES_MAX = 8 << 20  # per program; beyond this, only the end of the output is kept
PIECE_BYTES = 64 << 10
POLL_INTERVAL_S = 0.1
BACKGROUND_POLL_S = 1.0
PR_SET_CHILD_SUBREAPER = 36  # prctl(2)
LAST_OUTPUT_S_MAX = 1.0  # limits the final read, since background processes may write for ever
# Exit codes, as shells report them.
NOT_FOUND = 127
NOT_RUNNABLE = 126


class Output:
    """Copies output from the pipe that a program and all its children write to into a file."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        read_fd, self.writing = os.pipe()
        self._pipes = [read_fd]
        self._remaining_bytes = OUTPUT_BYTES_MAX
        self._tail = b""

    def pump(self, wait_s: float) -> bool:
        """Copies one chunk, and returns whether any data arrived within `wait_s`."""
        if not select.select(self._pipes, [], [], wait_s)[0]:
            return False
        if not (data := os.read(self._pipes[0], PIECE_BYTES)):
            self._pipes = []
        self.keep(data[: self._remaining_bytes])
        self._tail = (self._tail + data[self._remaining_bytes :])[-PIECE_BYTES:]
        self._remaining_bytes = max(self._remaining_bytes - len(data), 0)
        return bool(data)

    def keep(self, data: bytes) -> None:
        with contextlib.suppress(OSError):  # a full disk must not interrupt a package manager
            self._file.write(data)

    def drain(self) -> None:
        """Copies what is still in the pipe."""
        until_s = time.monotonic() + LAST_OUTPUT_S_MAX
        while self.pump(0) and time.monotonic() < until_s:
            pass

    def finish(self) -> None:
        """Flushes to disk everything that the program wrote before it ended."""
        self.drain()
        if self._tail:
            self.keep(f"\n[more than {OUTPUT_BYTES_MAX >> 20} MiB of output; only its end follows]\n".encode())
            self.keep(self._tail)
        with contextlib.suppress(OSError):
            os.fsync(self._file.fileno())


def supervise(settings_file: Path) -> None:
    settings = json.loads(settings_file.read_text())
    record = Path(settings["record"])
    with record.with_suffix(LOCK).open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if record.with_suffix(STARTED).exists():
            return
        _write(record.with_suffix(STARTED), settings["boot"])
        with record.with_name(OUTPUT).open("ab", buffering=0) as file:
            output = Output(file)
            result = _run(settings, output)
            output.finish()
            for path in settings["remove"]:
                Path(path).unlink(missing_ok=True)
            _write(record.with_suffix(ENDED), json.dumps(result))
            # Keep running while background processes remain. Without a reader they would die of SIGPIPE, and they would
            # be killed when this process's systemd unit ends.
            while _reap({}):
                output.pump(BACKGROUND_POLL_S)
            output.drain()


def _run(settings: dict[str, Any], output: Output) -> dict[str, int]:
    """Runs the program and waits for it to end.

    If it exceeds its timeout, this stops and waits for all processes that it started, too.
    """
    try:
        if ctypes.CDLL(None, use_errno=True).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0):
            raise OSError(ctypes.get_errno(), "its children cannot be tracked")
        process = subprocess.Popen(
            settings["argv"],
            stdin=subprocess.DEVNULL,
            stdout=output.writing,
            stderr=subprocess.STDOUT,
            env=settings["environment"],
            cwd="/",
            umask=0o022,
            start_new_session=True,
        )
    except OSError as error:
        output.keep(f"{settings['argv'][0]}: {error.strerror}\n".encode())
        return {"exit_code": NOT_FOUND if isinstance(error, FileNotFoundError) else NOT_RUNNABLE, "timed_out": False}
    finally:
        os.close(output.writing)
    exit_codes: dict[int, int | None] = {process.pid: None}
    signal_at_s = time.monotonic() + settings["timeout_s"]
    timed_out = False
    while _reap(exit_codes) and (timed_out or exit_codes[process.pid] is None):
        if time.monotonic() >= signal_at_s:
            _signal_descendants(signal.SIGKILL if timed_out else signal.SIGTERM)
            signal_at_s = time.monotonic() + (POLL_INTERVAL_S if timed_out else settings["grace_s"])
            timed_out = True
        output.pump(POLL_INTERVAL_S)
    process.returncode = exit_codes[process.pid] or 0
    return {"exit_code": process.returncode, "timed_out": timed_out}


def _reap(exit_codes: dict[int, int | None]) -> bool:
    """Reaps ended children, fills in the requested exit codes, and returns whether any child is left."""
    try:
        while (wait_result := os.waitpid(-1, os.WNOHANG))[0]:
            if exit_codes.get(wait_result[0], 0) is None:
                exit_codes[wait_result[0]] = os.waitstatus_to_exitcode(wait_result[1])
    except ChildProcessError:
        return False
    return True


def _signal_descendants(number: signal.Signals) -> None:
    """Signals all descendants, whatever their group or session: this process is a subreaper and adopts orphans."""
    children: dict[int, list[int]] = {}
    for folder in (path for path in Path("/proc").iterdir() if path.name.isdecimal()):
        with contextlib.suppress(OSError, IndexError):
            parent = int((folder / "stat").read_bytes().rpartition(b")")[2].split()[1])
            children.setdefault(parent, []).append(int(folder.name))
    descendants = children.pop(os.getpid(), [])
    for process_id in descendants:
        descendants += children.pop(process_id, [])
        with contextlib.suppress(OSError):
            os.kill(process_id, number)


def _write(path: Path, text: str) -> None:
    """Writes the file atomically, and syncs it and its parent folders."""
    temporary = path.with_suffix(".new")
    with temporary.open("w") as file:
        file.write(text)
        file.flush()
        os.fsync(file.fileno())
    temporary.replace(path)
    for folder in path.parents[:3]:
        descriptor = os.open(folder, os.O_RDONLY)
        os.fsync(descriptor)
        os.close(descriptor)


if __name__ == "__main__":
    supervise(Path(sys.argv[1]))
