"""Parses and formats durations, sizes and numbers as Compose does."""

from __future__ import annotations

import re
import struct
from decimal import Decimal

from spec.values import NANOSECONDS, duration_ns

_DURATION_TERM = re.compile(r"(\d{1,19}(?:\.\d{0,30})?|\.\d{1,30})(ns|us|µs|μs|ms|s|m|h|d|w)")
_SIZE = re.compile(r"(\d{1,19}(?:\.\d{0,30})?)\s*([kmgtp]?)(?:i?b)?", re.IGNORECASE)
_SHIFTS = {"": 0, "k": 10, "m": 20, "g": 30, "t": 40, "p": 50}
_INTEGER_MAX = (1 << 63) - 1


def duration(text: str) -> str:
    """Normalises a duration, such as "90s" to "1m30s". Raises ValueError."""
    stripped = text.strip()
    sign, rest = ("-", stripped[1:]) if stripped.startswith("-") else ("", stripped.removeprefix("+"))
    total = duration_ns(rest, _DURATION_TERM, text)
    if total > _INTEGER_MAX:
        raise ValueError(f"{text!r} is longer than 292 years")
    return (sign if total else "") + _duration_text(int(total))


def _duration_text(nanoseconds: int) -> str:
    if nanoseconds < 1_000_000_000:
        for unit in ("ms", "µs", "ns"):
            if nanoseconds >= NANOSECONDS[unit]:
                return _decimal_text(nanoseconds, NANOSECONDS[unit]) + unit
        return "0s"
    minutes, rest = divmod(nanoseconds, NANOSECONDS["m"])
    hours, minutes = divmod(minutes, 60)
    text = _decimal_text(rest, NANOSECONDS["s"]) + "s"
    if hours or minutes:
        text = f"{minutes}m{text}"
    return f"{hours}h{text}" if hours else text


def _decimal_text(value: int, unit: int) -> str:
    whole, rest = divmod(value, unit)
    fraction = str(rest).zfill(len(str(unit)) - 1).rstrip("0") if rest else ""
    return f"{whole}.{fraction}" if fraction else str(whole)


def size_bytes(text: str) -> int:
    """Converts a size such as "1.5g" to bytes. Units are powers of 1024. Raises ValueError."""
    match = _SIZE.fullmatch(text.strip())
    value = int(Decimal(match.group(1)) * (1 << _SHIFTS[match.group(2).lower()])) if match else -1
    if not 0 <= value <= _INTEGER_MAX:
        raise ValueError(f'{text!r} is not a size; write it like "64m" or "2g"')
    return value


def integer(text: str) -> int:
    """Parses a decimal integer. Raises ValueError."""
    if not re.fullmatch(r"[-+]?\d{1,19}", text.strip()):
        raise ValueError(f"{text[:60]!r} is not a whole number")
    return int(text)


def round_to_float32(value: float) -> float:
    """Rounds to single precision as Compose does, choosing the shortest decimal form so that 1.1 stays 1.1."""
    try:
        (rounded,) = struct.unpack("f", struct.pack("f", value))
    except OverflowError as error:
        raise ValueError(f"{value!r} is too large") from error
    for digits in range(1, 10):
        if struct.pack("f", candidate := float(f"{rounded:.{digits}g}")) == struct.pack("f", rounded):
            return candidate
    return float(rounded)
