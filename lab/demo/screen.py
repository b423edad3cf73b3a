"""Prints the demo's headings, results and timings, in colour on a terminal."""

from __future__ import annotations

import sys
import time
from collections.abc import Sequence


class Screen:
    """Prints to standard output in complete lines, so that a pipe gets the same text as a terminal."""

    def __init__(self) -> None:
        self._colours = sys.stdout.isatty()
        self._start_time = time.monotonic()
        self._section = 0

    def _styled(self, text: str, code: str) -> str:
        return f"\033[{code}m{text}\033[0m" if self._colours else text

    def _print(self, text: str = "") -> None:
        print(text, flush=True)

    def section(self, title: str, text: str = "") -> None:
        """Prints a numbered heading and an optional introduction."""
        self._section += 1
        self._print()
        self._print(self._styled(f"{self._section}. {title}", "1"))
        if text:
            self._print(self._styled(f"   {text}", "2"))

    def done(self, text: str, seconds: float | None = None) -> None:
        duration = "" if seconds is None else self._styled(f"  {seconds:.1f} s", "2")
        self._print(f"   {self._styled('✓', '32')} {text}{duration}")

    def bad(self, text: str) -> None:
        self._print(f"   {self._styled('✗', '31')} {text}")

    def note(self, text: str) -> None:
        self._print(f"     {self._styled(text, '2')}")

    def command(self, arguments: Sequence[str]) -> None:
        """Prints a command as a user would type it."""
        self._print(f"   {self._styled('$ ' + ' '.join(arguments), '36')}")

    def output(self, line: str) -> None:
        self._print(f"     {line}")

    def table(self, rows: Sequence[Sequence[str]]) -> None:
        """Prints a table whose first row is the header."""
        widths = [max(len(row[column]) for row in rows) for column in range(len(rows[0]))]
        for number, row in enumerate(rows):
            line = "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip()
            self._print("     " + (self._styled(line, "2") if number == 0 else line))

    def finish(self) -> None:
        self._print()
        self._print(self._styled(f"That took {time.monotonic() - self._start_time:.0f} s.", "1"))
