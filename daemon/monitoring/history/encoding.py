"""Encodes history lines as bytes, for the disk and for other hosts. Pure.

A line holds the time series of one subject, such as a service, by metric. A span is a range of cells, each of one or
more 15-second ticks.

A line is encoded as its metrics' names and a newline. Then each metric has a bitmap of the measured ticks, the cells'
totals and, if a cell has several ticks, their peaks. Numbers are little-endian floats, transposed by byte so that they
compress. An extract is the protobuf message that carries the encoded lines of one span.
"""

from __future__ import annotations

import math
import sys
import zlib
from array import array
from collections.abc import Collection

from daemon.monitoring.history.series import KEPT_TICKS, WIDTHS_TICKS, Key, Line, Lines, Series, Span
from proto.history_pb2 import HistoryExtract, HistorySpan

CELLS_MAX = 1_500
SPAN_TICKS_MAX = 3 * KEPT_TICKS  # rounding to whole cells can extend a range at both ends
METRICS_MAX = 16  # per line
NAME_BYTES_MAX = 512  # applies to the joined metric names of a line, and separately to the line's key
_PLAIN = b"p"
_DEFLATED = b"z"
_DEFLATED_FROM_BYTES = 256


def pack_line(line: Line) -> bytes:
    pieces = [" ".join(line).encode(), b"\n"]
    for series in line.values():
        pieces += [series.measured.to_bytes(-(-series.span.ticks // 8), "little"), _transposed(series.totals)]
        if series.span.width > 1:
            pieces.append(_transposed(series.peaks))
    plain = b"".join(pieces)
    return _PLAIN + plain if len(plain) < _DEFLATED_FROM_BYTES else _DEFLATED + zlib.compress(plain)


def unpack_line(packed: bytes, span: Span, metrics: Collection[str] = ()) -> Line:
    """Decodes a line, keeping only `metrics` if any are named. Raises ValueError."""
    bits_bytes = -(-span.ticks // 8)
    floats_bytes = 4 * span.cells
    series_bytes = bits_bytes + floats_bytes * (2 if span.width > 1 else 1)
    plain = packed[1:]
    if packed[:1] == _DEFLATED:
        try:
            plain = zlib.decompressobj().decompress(plain, NAME_BYTES_MAX + METRICS_MAX * series_bytes + 1)
        except zlib.error as error:
            raise ValueError(f"a damaged line: {error}") from None
    head, _, body = plain.partition(b"\n")
    names = head.decode().split()
    if len(head) > NAME_BYTES_MAX or len(names) > METRICS_MAX or len(body) != len(names) * series_bytes:
        raise ValueError("a line of the wrong length")
    line = {}
    for index, name in enumerate(names):
        if name in metrics or not metrics:
            encoded = body[index * series_bytes : (index + 1) * series_bytes]
            measured = int.from_bytes(encoded[:bits_bytes], "little") & ((1 << span.ticks) - 1)
            totals = _floats(encoded[bits_bytes : bits_bytes + floats_bytes])
            peaks = _floats(encoded[-floats_bytes:])
            line[name] = Series(span, totals, peaks, measured)
    return line


def _transposed(values: array[float]) -> bytes:
    plain = values.tobytes()
    return b"".join(plain[index::4] for index in _BYTE_ORDER)


def _floats(transposed: bytes) -> array[float]:
    plain = bytearray(len(transposed))
    count = len(transposed) // 4
    for position, index in enumerate(_BYTE_ORDER):
        plain[index::4] = transposed[position * count : (position + 1) * count]
    values = array("f", plain)
    if not math.isfinite(sum(values)):
        raise ValueError("a line with values that are not numbers")
    return values


_BYTE_ORDER = (0, 1, 2, 3) if sys.byteorder == "little" else (3, 2, 1, 0)


def pack_span(span: Span) -> HistorySpan:
    return HistorySpan(start_tick=span.start, width_ticks=span.width, cells=span.cells)


def unpack_span(message: HistorySpan) -> Span:
    """Decodes and validates a span. Raises ValueError."""
    span = Span(message.start_tick, message.width_ticks, message.cells)
    if span.width not in WIDTHS_TICKS or span.start % span.width or not 0 <= span.start < 1 << 40:
        raise ValueError(f"no cell of {span.width} ticks starts at tick {span.start}")
    if not 0 < span.cells <= CELLS_MAX or span.ticks > SPAN_TICKS_MAX:
        raise ValueError(f"{span.cells} cells of {span.width} ticks are too many or too few")
    return span


def pack(span: Span, lines: Lines) -> HistoryExtract:
    extract = HistoryExtract(span=pack_span(span))
    for key, line in lines.items():
        extract.lines.add(kind=key.kind, owner_id=key.owner_id, part=key.part, series=pack_line(line))
    return extract


def unpack(extract: HistoryExtract, lines_max: int, metrics: Collection[str] = ()) -> tuple[Span, Lines]:
    """Decodes an extract into its span and lines. Raises ValueError."""
    span = unpack_span(extract.span)
    if len(extract.lines) > lines_max or any(
        len(line.owner_id) + len(line.part) > NAME_BYTES_MAX for line in extract.lines
    ):
        raise ValueError("too many lines, or too long a name")
    return span, {
        Key(line.kind, line.owner_id, line.part): unpack_line(line.series, span, metrics) for line in extract.lines
    }
