"""Writes a running container's output to its log. Blocking methods run in threads, under `lock`.

Output passes through an `Intake`, an on-disk journal from which the next daemon resumes after a restart.
"""

from __future__ import annotations

import contextlib
import logging
import os
import time
from collections.abc import Mapping
from pathlib import Path

import trio

from proto.process.signals import Signal
from runtime.containerd import fifos as fifo
from runtime.logs import format as log_format
from runtime.logs.files import LogFiles
from runtime.logs.format import LineSplitter
from runtime.logs.intake import TAKE_BYTES_MAX, Intake
from runtime.logs.policy import LogPolicy
from runtime.logs.rate import LineRate
from runtime.logs.reader import Position

log = logging.getLogger(__name__)

STREAMS = ("out", "err")
Output = trio.MemoryReceiveChannel[tuple[str, bytes]]


class _Stream:
    """Holds the output of one FIFO that has been read but not yet logged."""

    def __init__(self, folder: Path, name: str) -> None:
        self.intake = Intake(folder, name)
        self.splitter = LineSplitter(name)


class LiveLog:
    """Logs a container's FIFOs. `writers` is False if no writer will open them again. Raises OSError."""

    def __init__(
        self, folder: Path, readers: Mapping[str, fifo.FifoReader], policy: LogPolicy, *, writers: bool
    ) -> None:
        self.readers = readers
        self.writers = writers
        self.compress = policy.compress
        self.archiving = False  # rotated files are being compressed
        self.to_archive = False  # there may be rotated files to compress
        # For each client that is attached to the live output: its channel, and the seconds for which it may stall.
        self.taps: dict[Output, tuple[trio.MemorySendChannel[tuple[str, bytes]], float]] = {}
        self.scope = trio.CancelScope()
        self.lock = trio.Lock()
        self.changed = Signal()
        self.ended = trio.Event()
        self.lost_bytes = 0  # since the last successful write
        self.files: LogFiles | None = None  # None if the output is discarded
        if policy.kept:
            self.files = LogFiles(folder, policy.size_bytes_max, policy.files_max, policy.age_s_max)
        self._rate = LineRate(policy.lines_per_s_max, policy.bytes_per_s_max)
        self._name = folder.name
        self._streams = {stream: _Stream(folder, stream) for stream in STREAMS}

    def load(self, stream: str) -> bool:
        """Logs what an earlier daemon left pending, and returns whether the log grew. Blocks; raises OSError."""
        if self.files is None:
            return False
        pending = self._streams[stream].intake.load(self._end)
        return self._append(stream, pending) if pending else False

    def take(self, stream: str) -> bytes:
        """Logs up to TAKE_BYTES_MAX from the FIFO and returns the data, or b"" at EOF.

        Blocks. Raises BlockingIOError if the FIFO is empty. On a disk error it drops the data, so the task keeps
        running.
        """
        source = self.readers[stream].file
        if self.files is None:
            return os.read(source, TAKE_BYTES_MAX)
        state = self._streams[stream]
        try:
            data = state.intake.take(source, self._end)
        except BlockingIOError:
            raise
        except OSError as error:
            data = os.read(source, TAKE_BYTES_MAX)
            self._drop_data(state, data, error)
            return data
        try:
            if data:
                self._append(stream, data)
            self.lost_bytes = 0
        except OSError as error:
            self._drop_data(state, data, error)
        return data

    def finish(self, stream: str) -> bool:
        """Flushes a stream's last line at EOF, and returns whether the log grew. Blocks; raises OSError."""
        if self.files is None:
            return False
        state = self._streams[stream]
        now_ns = time.time_ns()
        records = self._rate.admit(state.splitter.finish(now_ns), now_ns) + self._rate.finish(now_ns)
        if records:
            self.files.append(records)
            state.intake.settle(b"", self._end)
        return bool(records)

    def note(self, message: str) -> bool:
        """Appends a message from Fairway, and returns whether it could. Blocks; raises OSError."""
        if self.files is None or self.ended.is_set():
            return False
        self.files.append(log_format.note(message, time.time_ns()))
        return True

    def close(self) -> None:
        if self.files is not None:
            self.files.close()
        for state in self._streams.values():
            state.intake.close()
        for send, _ in self.taps.values():
            send.close()

    def wake(self) -> None:
        self.changed.set()

    @property
    def left_out_lines(self) -> int:
        """Returns how many lines the rate limits have dropped."""
        return self._rate.left_out_lines

    @property
    def _end(self) -> Position:
        assert self.files is not None
        return Position(*self.files.end)

    def _append(self, stream: str, data: bytes) -> bool:
        assert self.files is not None
        state = self._streams[stream]
        now_ns = time.time_ns()
        records = self._rate.admit(state.splitter.feed(data, now_ns), now_ns)
        if records:
            self.files.append(records)
        state.intake.settle(state.splitter.unfinished, self._end)
        return bool(records)

    def _drop_data(self, state: _Stream, data: bytes, error: OSError) -> None:
        if self.lost_bytes == 0:
            log.error("log of task %s loses lines: %s", self._name, error)
        self.lost_bytes += len(data)
        state.splitter.give_up(data)
        with contextlib.suppress(OSError):
            state.intake.settle(b"", self._end)
