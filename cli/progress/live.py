"""Shows progress while a command waits: redrawn on a terminal, a line for each result or long wait in a pipe."""

from __future__ import annotations

import shutil
import time
from collections.abc import Iterable
from typing import TextIO

from cli.printing import output
from cli.progress.news import News
from cli.progress.stages import Progress, render

LOOK_AGAIN_S = 5.0  # while nothing changes, so that a long wait is reported


class Live:
    """Writes to `stream`; on a terminal the lines shown last are replaced. `gone` is as for `News`."""

    def __init__(self, stream: TextIO, gone: str = "gone") -> None:
        self.stream = stream
        self._redraws = stream.isatty()
        self._colour = output.colours(stream)
        self._news, self._began_s = News(gone), time.monotonic()
        self._drawn: list[str] = []

    def show(self, progress: Progress) -> None:
        if self._redraws:
            self._redraw(progress)
        else:
            for line in self._news.of(progress, time.monotonic() - self._began_s):
                self.note(line)
        self.stream.flush()

    def give_up(self) -> None:
        """Says what the command was waiting for; a terminal shows that already."""
        for line in self._news.unsaid():
            self.note(line)

    def note(self, line: str, details: Iterable[str] = ()) -> None:
        """A line that stays, with the time since the start, and lines below it."""
        stamp = f"{time.monotonic() - self._began_s:6.1f}s"
        self.print_above([f"{stamp}  {line}", *(f"{'':{len(stamp)}}    {each}" for each in details)])

    def _redraw(self, progress: Progress) -> None:
        size = shutil.get_terminal_size()
        lines = render(progress, size.columns, self._colour)
        if len(lines) > size.lines - 1:  # what has scrolled away cannot be redrawn: show what is not done
            lines = lines[-(size.lines - 1) :]
        self.draw(lines)

    def print_above(self, lines: Iterable[str]) -> None:
        """Lines that stay. What was drawn is erased first."""
        for line in lines:
            self.draw([])
            print(line, file=self.stream, flush=True)

    def draw(self, lines: list[str]) -> None:
        """In place of those drawn last; they must fit the terminal."""
        if lines == self._drawn:
            return
        if self._drawn:
            self.stream.write(f"\x1b[{len(self._drawn)}A\r\x1b[J")
        self.stream.write("".join(f"{line}\n" for line in lines))
        self._drawn = lines
