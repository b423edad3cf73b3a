"""Runs one program of a maintenance run, at most once, and records its output and its end.

`python -I supervisor.py ORDER.json` is a process of its own, which outlives fairwayd. It uses only the standard
library, since its program may replace Fairway. Files in the run's folder:

    NUMBER.lock     locked for as long as this process lives
    NUMBER.started  on disk before the program starts; holds the id of the host's boot
    NUMBER.ended    its exit status
    output          of all programs of the run
"""

from __future__ import annotations

import contextlib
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

LOCK, STARTED, ENDED, OUTPUT = ".lock", ".started", ".ended", "output"
OUTPUT_BYTES_MAX = 8 << 20  # of one program; of the rest only the end is kept
PIECE_BYTES = 64 << 10
STOP_GRACE_S = 30.0
LOOK_S = 0.1
LAST_OUTPUT_S_MAX = 1.0  # what it left running in the background may write for ever
NOT_FOUND, NOT_RUNNABLE = 127, 126  # as shells report them


def supervise(order_file: Path) -> None:
    order = json.loads(order_file.read_text())
    record = Path(order["record"])
    with record.with_suffix(LOCK).open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if record.with_suffix(STARTED).exists():
            return
        _write(record.with_suffix(STARTED), order["boot"])
        with record.with_name(OUTPUT).open("ab", buffering=0) as output:
            result = _run(order, output)
            with contextlib.suppress(OSError):
                os.fsync(output.fileno())
        for path in order["remove"]:
            Path(path).unlink(missing_ok=True)
        _write(record.with_suffix(ENDED), json.dumps(result))


def _run(order: dict[str, Any], output: BinaryIO) -> dict[str, int]:
    def keep(data: bytes) -> None:
        with contextlib.suppress(OSError):  # a full disk must not end a package manager halfway
            output.write(data)

    try:
        process = subprocess.Popen(
            order["argv"],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env=order["environment"],
            cwd="/",
            umask=0o022,
            start_new_session=True,
        )
    except OSError as error:
        keep(f"{order['argv'][0]}: {error.strerror}\n".encode())
        return {"exit_code": NOT_FOUND if isinstance(error, FileNotFoundError) else NOT_RUNNABLE, "timed_out": False}
    assert process.stdout is not None
    pipes, room_bytes, tail = [process.stdout.fileno()], OUTPUT_BYTES_MAX, b""
    signal_at_s, timed_out, seen_s = time.monotonic() + order["timeout_s"], False, time.monotonic()
    while True:
        running, data = process.poll() is None, b""
        if select.select(pipes, [], [], LOOK_S if running else 0)[0] and not (data := os.read(pipes[0], PIECE_BYTES)):
            pipes = []
        keep(data[:room_bytes])
        tail, room_bytes = (tail + data[room_bytes:])[-PIECE_BYTES:], max(room_bytes - len(data), 0)
        if running:
            seen_s = time.monotonic()
            if seen_s >= signal_at_s:
                os.killpg(process.pid, signal.SIGKILL if timed_out else signal.SIGTERM)
                signal_at_s, timed_out = seen_s + STOP_GRACE_S, True
        elif not data or time.monotonic() > seen_s + LAST_OUTPUT_S_MAX:
            break
    if tail:
        keep(f"\n[more than {OUTPUT_BYTES_MAX >> 20} MiB of output; only its end follows]\n".encode() + tail)
    return {"exit_code": process.returncode, "timed_out": timed_out}


def _write(path: Path, text: str) -> None:
    """Whole or not at all, and on disk with the folders that lead to it."""
    fresh = path.with_suffix(".new")
    with fresh.open("w") as file:
        file.write(text)
        file.flush()
        os.fsync(file.fileno())
    fresh.replace(path)
    for folder in path.parents[:3]:
        descriptor = os.open(folder, os.O_RDONLY)
        os.fsync(descriptor)
        os.close(descriptor)


if __name__ == "__main__":
    supervise(Path(sys.argv[1]))
