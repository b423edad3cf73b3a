"""Formats numbers and times for display. Pure."""

from __future__ import annotations

import re
import time

from google.protobuf.descriptor import EnumDescriptor

from spec.formatting import plural as plural

_UNITS_S = (("y", 31_536_000), ("d", 86_400), ("h", 3600), ("m", 60), ("s", 1))


def duration(milliseconds: int) -> str:
    """Formats an approximate duration with at most two units, such as "12s", "3m", "2h10m" or "5d"."""
    seconds = max(0, milliseconds) // 1000
    for index, (unit, length) in enumerate(_UNITS_S):
        if seconds >= length:
            count, rest = divmod(seconds, length)
            if index + 1 < len(_UNITS_S) and count < 10 and unit != "m":
                next_unit, next_length = _UNITS_S[index + 1]
                if rest // next_length:
                    return f"{count}{unit}{rest // next_length}{next_unit}"
            return f"{count}{unit}"
    return "0s"


def exact_duration(milliseconds: int, units: str = "ydhms") -> str:
    """Formats a limit that the user has set, such as "1m40s" or "500ms"."""
    parts = []
    for unit, length_ms in (*((unit, length * 1000) for unit, length in _UNITS_S if unit in units), ("ms", 1)):
        count, milliseconds = divmod(milliseconds, length_ms)
        parts.append(f"{count}{unit}" if count else "")
    return "".join(parts) or "0s"


def age(unix_ms: int, now_unix_ms: int) -> str:
    return duration(now_unix_ms - unix_ms) if unix_ms else "-"


def size(count_bytes: int) -> str:
    """Formats a size in powers of 1024 with about three digits, such as "512M" or "1.5G"."""
    value = float(count_bytes)
    for unit in ("B", "K", "M", "G", "T", "P"):
        if value < 1000 or unit == "P":
            return f"{value:.1f}{unit}" if value < 10 and unit != "B" and value % 1 else f"{value:.0f}{unit}"
        value /= 1024
    raise AssertionError("the last unit always returns")


def cores(millis: int) -> str:
    return f"{millis / 1000:g}"


def enum(descriptor: EnumDescriptor, number: int) -> str:
    """Returns an enum value's short name, such as "running" for TASK_STATE_RUNNING, or "" if it is unspecified."""
    value = descriptor.values_by_number.get(number)
    if value is None:
        return str(number)
    prefix = re.sub(r"(?<=[a-z])(?=[A-Z])", "_", descriptor.name).upper() + "_"
    word: str = value.name.removeprefix(prefix).lower().replace("_", "-")
    return "" if word == "unspecified" else word


def timestamp(unix_ms: int) -> str:
    """Formats a local time with milliseconds and its UTC offset."""
    local = time.localtime(unix_ms / 1000)
    return f"{time.strftime('%Y-%m-%dT%H:%M:%S', local)}.{unix_ms % 1000:03d}{time.strftime('%z', local)}"
