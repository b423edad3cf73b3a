"""Parses times and durations in command-line options."""

from __future__ import annotations

import datetime
import re

from connection.failure import EXIT_USAGE, CommandFailed
from spec.values import duration_ms

_DAYS = {"d": 1, "w": 7, "y": 365}
_UNIX_SECONDS_DIGITS = 10  # from 2001 to 2286


def option_duration_ms(name: str, text: str, low_ms: int = 1, *, needs_unit: bool = False) -> int:
    """Parses a duration such as "10m" or "2 weeks".

    A bare number means seconds. `needs_unit` rejects it, for lifetimes of credentials and records, where the user might
    mean days.
    """
    try:
        milliseconds = duration_ms(f"{text}s" if text.isdecimal() and not needs_unit else _in_days(text))
    except ValueError as error:
        lifetime_message = f'{text!r} is not a duration of up to a year; write it like "12h", "90d" or "2w"'
        raise CommandFailed(name, lifetime_message if needs_unit else str(error), EXIT_USAGE) from error
    if milliseconds < low_ms:
        raise CommandFailed(name, f"{text!r} is too short", EXIT_USAGE)
    return milliseconds


def _in_days(text: str) -> str:
    """Converts a duration such as "2 weeks" to "14d". Returns other text unchanged."""
    match = re.fullmatch(r"(\d{1,4}) ?(d|days?|w|weeks?|y|years?)", text.strip().lower())
    return f"{int(match[1]) * _DAYS[match[2][0]]}d" if match else text


def since_unix_ms(text: str, now_unix_ms: int, name: str = "--since") -> int:
    """Parses a duration before now, or a date and time, which is local by default. Returns 0 for ""."""
    if not text:
        return 0
    try:
        return max(1, now_unix_ms - duration_ms(_in_days(text.removesuffix(" ago"))))
    except ValueError:
        pass
    if text.isdecimal() and len(text) == _UNIX_SECONDS_DIGITS:  # a Unix timestamp, as in `docker logs`
        return int(text) * 1000
    try:
        return int(datetime.datetime.fromisoformat(text).astimezone().timestamp() * 1000)
    except (ValueError, OverflowError, OSError):
        message = f'{text!r} is neither a duration like "10m" nor a time like "2026-01-31T12:00:00"'
        raise CommandFailed(name, message, EXIT_USAGE) from None
