"""Shows progress while a command waits.

On a terminal, the display is redrawn in place. In a pipe, each result or long wait gets a line.
"""

from __future__ import annotations

import shutil
import time
from collections.abc import Iterable
from typing import TextIO

from cli.printing import output
from cli.progress.progress_log import ProgressLog
from cli.progress.stages import Progress, render

REFRESH_INTERVAL_S = 5.0  # refresh this often even without changes, so that a long wait is reported


class Live:
    """Writes progress to `stream`, redrawing it in place on a terminal.

    In a pipe, `gone` is the text that is printed for an entry that has disappeared.
    """

    def __init__(self, stream: TextIO, gone: str = "gone") -> None:
        self.stream = stream
        self._redraws = stream.isatty()
        self._colour = output.colours(stream)
        self._progress_log = ProgressLog(gone)
        self._began_s = time.monotonic()
        self._drawn_lines: list[str] = []

    def show(self, progress: Progress) -> None:
        if self._redraws:
            self._redraw(progress)
        else:
            for line in self._progress_log.of(progress, time.monotonic() - self._began_s):
                self.note(line)
        self.stream.flush()

    def give_up(self) -> None:
        """Prints what was still pending when the command timed out, except on a terminal, which already shows it."""
        for line in self._progress_log.unreported_waits():
            self.note(line)

    def note(self, line: str, details: Iterable[str] = ()) -> None:
        """Prints a permanent line with the elapsed time, followed by indented details."""
        stamp = f"{time.monotonic() - self._began_s:6.1f}s"
        self.print_above([f"{stamp}  {line}", *(f"{'':{len(stamp)}}    {detail}" for detail in details)])

    def _redraw(self, progress: Progress) -> None:
        size = shutil.get_terminal_size()
        lines = render(progress, size.columns, self._colour)
        if len(lines) > size.lines - 1:  # lines that scroll away cannot be redrawn, so show only the last ones
            lines = lines[-(size.lines - 1) :]
        self.draw(lines)

    def print_above(self, lines: Iterable[str]) -> None:
        """Erases the progress display and prints permanent lines."""
        for line in lines:
            self.draw([])
            print(line, file=self.stream, flush=True)

    def draw(self, lines: list[str]) -> None:
        """Replaces the previously drawn lines. The new ones must fit the terminal."""
        if lines == self._drawn_lines:
            return
        if self._drawn_lines:
            self.stream.write(f"\x1b[{len(self._drawn_lines)}A\r\x1b[J")
        self.stream.write("".join(f"{line}\n" for line in lines))
        self._drawn_lines = lines
