"""Makes and reads logs of numbered lines."""

from __future__ import annotations

from pathlib import Path

from runtime.logs.choice import ALL, LogChoice
from runtime.logs.format import LineSplitter
from runtime.logs.reader import LogReader

SECOND_NS = 1_000_000_000
START_NS = 1_795_000_000 * SECOND_NS + 123_456_789


def records(count: int, first: int = 0) -> bytes:
    """One a second: line 0, line 1, ..."""
    splitter = LineSplitter("out")
    return b"".join(
        splitter.feed(b"line %d\n" % number, START_NS + number * SECOND_NS) for number in range(first, first + count)
    )


def read(folder: Path, tail_lines: int = -1, since_unix_ms: int = 0) -> list[bytes]:
    choice = LogChoice(tail_lines, since_unix_ms)
    return texts_of(LogReader(folder, choice, follow=False), choice)


def texts_of(reader: LogReader, choice: LogChoice = ALL) -> list[bytes]:
    return [line.text for lines in iter(reader.read, None) for line in lines if choice.has(line)]


def names(first: int, end: int) -> list[bytes]:
    return [b"line %d" % number for number in range(first, end)]
