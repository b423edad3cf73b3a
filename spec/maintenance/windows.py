"""Parses and evaluates maintenance windows, such as "second Tuesday 02:00-05:00", and blackout dates.

Times are wall-clock times. If a clock change skips a time, it is taken as that many hours and minutes after midnight.
If a time occurs twice, the first occurrence counts.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta

from proto.rules.cron import parse_zone

DAYS_AHEAD_MAX = 3_660
_WEEKDAYS = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")
_GROUPS = {"": "mon-sun", "daily": "mon-sun", "day": "mon-sun", "weekdays": "mon-fri", "weekends": "sat-sun"}
_LAST = -1
_WEEKS = {"first": 1, "1st": 1, "second": 2, "2nd": 2, "third": 3, "3rd": 3, "fourth": 4, "4th": 4, "last": _LAST}
_WINDOW = re.compile(r"(?:every )?(?:(.*) )?(\d\d?):([0-5]\d)-(\d\d?):([0-5]\d)", re.ASCII)
_DAY = timedelta(days=1)


@dataclass(frozen=True)
class Window:
    """Describes a recurring window.

    `week` selects the nth such weekday of the month; 0 means all, and -1 the last. `start` and `end` are offsets from
    the midnight before the window opens.
    """

    weekdays: frozenset[int]
    week: int
    start: timedelta
    end: timedelta

    def opens_on(self, day: date) -> bool:
        if day.weekday() not in self.weekdays:
            return False
        if self.week == _LAST:
            return (day + 7 * _DAY).month != day.month
        return self.week in (0, (day.day + 6) // 7)


def parse_window(text: str) -> Window:
    """Parses a window such as "Mon-Fri 22:00-01:00". Raises ValueError."""
    normalized = re.sub(r" ?([-,]) ?", r"\1", " ".join(text.lower().replace("\N{EN DASH}", "-").split()))
    match = _WINDOW.fullmatch(normalized)
    if match is None:
        raise ValueError(f"{text!r} is not a window like 'second Tuesday 02:00-05:00' or 'Mon-Fri 22:00-01:00'")
    start, end = (timedelta(hours=int(match[group]), minutes=int(match[group + 1])) for group in (2, 4))
    if start >= _DAY or end > _DAY or start == end:
        raise ValueError(f"{text!r} needs two different times from 00:00 to 24:00")
    days = match[1] or ""
    first, _, rest = days.partition(" ")
    week = _WEEKS.get(first, 0)
    return Window(_weekdays(rest if week else _GROUPS.get(days, days)), week, start, end if end > start else end + _DAY)


def _weekdays(text: str) -> frozenset[int]:
    weekdays: set[int] = set()
    for part in text.split(","):
        first, dash, last = part.partition("-")
        begin = _weekday(first)
        end = _weekday(last if dash else first)
        weekdays.update((begin + step) % 7 for step in range((end - begin) % 7 + 1))
    return frozenset(weekdays)


def _weekday(word: str) -> int:
    for number, name in enumerate(_WEEKDAYS):
        if len(word) >= 3 and f"{name}s".startswith(word):
            return number
    raise ValueError(f"{word!r} is not a day of the week")


def parse_blackout(text: str) -> tuple[date, date]:
    """Returns the first and last day of a date or date range. Raises ValueError."""
    first, dots, last = text.partition("..")
    try:
        begin = date.fromisoformat(first.strip())
        end = date.fromisoformat((last if dots else first).strip())
    except ValueError:
        raise ValueError(f"{text!r} is not a date like 2027-12-24 or a range like 2027-12-20..2028-01-03") from None
    if end < begin:
        raise ValueError(f"{text!r} ends before it begins")
    return begin, end


class Calendar:
    """Combines windows and blackout dates in a time zone. Raises ValueError if any of them is invalid."""

    def __init__(self, windows: Iterable[str], zone: str = "", blackouts: Iterable[str] = ()) -> None:
        self._windows = sorted(map(parse_window, windows), key=lambda window: (window.start, -window.end))
        self._zone = parse_zone(zone)
        self._blackouts = [parse_blackout(blackout) for blackout in blackouts]

    def next_window(self, unix_ms: int) -> tuple[int, int]:
        """Returns the start and end of the first window that ends after `unix_ms` and avoids blackouts, or (0, 0)."""
        yesterday = self._local(unix_ms).date() - _DAY
        for day in (yesterday + days_ahead * _DAY for days_ahead in range(DAYS_AHEAD_MAX)):
            midnight = datetime.combine(day, time(), self._zone)
            for window in self._windows:
                if not window.opens_on(day):
                    continue
                start, end = (int((midnight + offset).timestamp()) * 1000 for offset in (window.start, window.end))
                if end <= start:  # a clock change skips the whole window
                    end = start + int((window.end - window.start).total_seconds()) * 1000
                if end > unix_ms and not self.blacked_out(start, end):
                    return start, end
        return 0, 0

    def blacked_out(self, start_unix_ms: int, end_unix_ms: int) -> bool:
        """Returns whether the interval overlaps a blackout date."""
        first = self._local(start_unix_ms).date()
        last = self._local(end_unix_ms - 1).date()
        return any(begin <= last and first <= end for begin, end in self._blackouts)

    def text(self, unix_ms: int) -> str:
        """Formats a time in the calendar's zone, such as "Tue 2027-01-12 02:00 CET"."""
        return self._local(unix_ms).strftime("%a %Y-%m-%d %H:%M %Z")

    def _local(self, unix_ms: int) -> datetime:
        return datetime.fromtimestamp(unix_ms // 1000, self._zone)
