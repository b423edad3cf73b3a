"""Represents time series that can be resampled and summed while keeping their gaps. Pure.

Time is counted in ticks. A cell of several ticks has the total and the peak of their values, and one bit per tick
says whether it was measured. So a task that moves to another host in the middle of a cell is not counted twice.
A line holds the series of one subject, such as a service or a host, by metric.
"""

from __future__ import annotations

import math
import operator
from array import array
from dataclasses import dataclass
from typing import NamedTuple

TICK_S = 15
TICK_MS = TICK_S * 1000
TICK_SLACK_MS = 3_000  # how far a sample may lie outside its tick
DAY_TICKS = 24 * 3600 // TICK_S
KEPT_TICKS = 30 * DAY_TICKS
# The possible widths of a cell. Each divides, or is a multiple of, every width at which history is stored.
WIDTHS_TICKS = (1, 2, 4, 20, 40, 60, 120, 240, 480, 720, 1440, 2880, DAY_TICKS, 7 * DAY_TICKS, KEPT_TICKS)


class Span(NamedTuple):
    """Describes a range of cells. `start` and `width` are in ticks, and `start` is a multiple of `width`."""

    start: int
    width: int
    cells: int

    @property
    def ticks(self) -> int:
        return self.width * self.cells

    @property
    def end(self) -> int:
        return self.start + self.ticks


def span_over(start: int, end: int, width: int) -> Span:
    """Returns the span of whole cells that covers these ticks."""
    first = start // width
    return Span(first * width, width, -(-end // width) - first)


@dataclass(slots=True)
class Series:
    span: Span
    totals: array[float]  # by cell; totals and peaks are never negative, and are 0 for unmeasured cells
    peaks: array[float]
    measured: int = 0  # bit i is set if tick `span.start + i` was measured

    @classmethod
    def empty(cls, span: Span) -> Series:
        return cls(span, array("f", bytes(4 * span.cells)), array("f", bytes(4 * span.cells)))

    @classmethod
    def of_tick(cls, tick: int, value: float) -> Series:
        return cls(Span(tick, 1, 1), array("f", [value]), array("f", [value]), 1)

    def points(self) -> tuple[list[float], list[float]]:
        """Returns the mean and the maximum of each cell, with NaN in gaps."""
        counts = _counts(self.measured, self.span)
        return (
            [total / count if count else math.nan for total, count in zip(self.totals, counts, strict=True)],
            [peak if count else math.nan for peak, count in zip(self.peaks, counts, strict=True)],
        )

    def cut(self, start: int, end: int) -> Series:
        """Returns the cells that overlap these ticks. At least one must."""
        old_span = self.span
        span = span_over(max(start, old_span.start), min(end, old_span.end), old_span.width)
        first = (span.start - old_span.start) // old_span.width
        cells = slice(first, first + span.cells)
        measured = (self.measured >> (span.start - old_span.start)) & ((1 << span.ticks) - 1)
        return Series(span, self.totals[cells], self.peaks[cells], measured)

    def resampled(self, width: int) -> Series:
        old_span = self.span
        if width == old_span.width:
            return self
        span = span_over(old_span.start, old_span.end, width)
        measured = self.measured << (old_span.start - span.start)
        if width > old_span.width:
            ratio = width // old_span.width
            ends = range(ratio - (old_span.start - span.start) // old_span.width, old_span.cells + ratio, ratio)
            cells = [slice(max(end - ratio, 0), end) for end in ends]
            totals = [sum(self.totals[cell]) for cell in cells]
            peaks = [max(self.peaks[cell]) for cell in cells]
        else:
            ratio = old_span.width // width
            means, maxima = self.points()
            counts = _counts(measured, span)
            totals = [means[index // ratio] * count if count else 0.0 for index, count in enumerate(counts)]
            peaks = [maxima[index // ratio] if count else 0.0 for index, count in enumerate(counts)]
        return Series(span, array("f", totals), array("f", peaks), measured)

    def add(self, other: Series) -> None:
        """Adds the measurements of another host or another time. Peaks are summed where both measured at once."""
        if other.span.end <= self.span.start or other.span.start >= self.span.end:
            return
        span = self.span
        other = other.cut(span.start, span.end).resampled(span.width).cut(span.start, span.end)
        shift = other.span.start - span.start
        cells = slice(shift // span.width, shift // span.width + other.span.cells)
        self.totals[cells] = array("f", map(operator.add, self.totals[cells], other.totals))
        overlap_counts = _counts((self.measured >> shift) & other.measured, other.span)
        pairs = zip(self.peaks[cells], other.peaks, overlap_counts, strict=True)
        self.peaks[cells] = array(
            "f", [peak + other_peak if overlaps else max(peak, other_peak) for peak, other_peak, overlaps in pairs]
        )
        self.measured |= other.measured << shift

    def overlay(self, newer: Series) -> None:
        """Overwrites the cells that `newer` has measured. It must have the same width and lie within this span."""
        width = self.span.width
        shift = newer.span.start - self.span.start
        replaced_bits = 0
        for index, count in enumerate(_counts(newer.measured, newer.span)):
            if count:
                self.totals[shift // width + index] = newer.totals[index]
                self.peaks[shift // width + index] = newer.peaks[index]
                replaced_bits |= ((1 << width) - 1) << (index * width)
        self.measured = self.measured & ~(replaced_bits << shift) | newer.measured << shift


def _counts(measured: int, span: Span) -> list[int]:
    """Returns how many ticks of each cell were measured."""
    if measured.bit_count() in (0, span.ticks):
        return [span.width if measured else 0] * span.cells
    bits = f"{measured:b}"[::-1]
    return [bits.count("1", start, start + span.width) for start in range(0, span.ticks, span.width)]


class Key(NamedTuple):
    """Identifies the subject of a line. It uses ids, since a name may pass to another tenant."""

    kind: int  # a HistoryKind
    owner_id: str  # of the service, node or volume
    part: str = ""  # slot or route


Line = dict[str, Series]  # by metric
Lines = dict[Key, Line]


def add_line(total: Line, other: Line, span: Span) -> None:
    for metric, series in other.items():
        if metric not in total:
            total[metric] = Series.empty(span)
        total[metric].add(series)


def overlay_line(line: Line, newer: Line, span: Span) -> None:
    for metric, series in newer.items():
        if metric not in line:
            line[metric] = Series.empty(span)
        line[metric].overlay(series)
