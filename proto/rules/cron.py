"""Parses the five-field cron schedules of jobs, and computes when they fire. Pure.

The fields (crontab(5)) are minute, hour, day of the month, month and day of the week. They accept `*`, numbers, ranges,
lists, steps, names of months and days, and 7 for Sunday. The macros are @hourly, @daily, @weekly, @monthly and @yearly.
If both day fields are restricted, either may match.

Clock changes are handled as in crontab(5). With `*` as the hour, a schedule follows elapsed time: it does not fire in a
skipped hour, and fires in both occurrences of a repeated hour. With explicit hours, it fires once a day for each. A
skipped time then fires as long after midnight as on other days, and a repeated time fires at its first occurrence.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta, tzinfo
from zoneinfo import ZoneInfo

YEARS_MAX = 9  # the longest gap between runs: 29 February, around a century year without one
MINUTE_MS = 60_000
CHANGE_MAX = timedelta(hours=3)  # the largest clock change
_MACROS = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
_MONTH_NAMES = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
_MONTHS = {name: number for number, name in enumerate(_MONTH_NAMES, 1)}
_DAYS = {name: number for number, name in enumerate(("sun", "mon", "tue", "wed", "thu", "fri", "sat"))}
_DIGITS_MAX = 4300  # int() raises its own error for more
_FIELDS: tuple[tuple[str, int, int, dict[str, int]], ...] = (
    ("minute", 0, 59, {}),
    ("hour", 0, 23, {}),
    ("day of the month", 1, 31, {}),
    ("month", 1, 12, _MONTHS),
    ("day of the week", 0, 7, _DAYS),
)


class CronError(ValueError):
    """Reports an invalid schedule, or a time zone that this host does not know."""


class UnknownZone(CronError):
    """Reports that this host does not know the time zone."""


@dataclass(frozen=True)
class Cron:
    """Holds the matching values of each field. With `by_time`, the schedule follows elapsed time (see above)."""

    minutes: tuple[int, ...]
    hours: tuple[int, ...]
    days: frozenset[int]
    months: frozenset[int]
    weekdays: frozenset[int]  # 0: Sunday
    either_day: bool  # both day fields are restricted, so a match of either one is enough
    by_time: bool
    zone: tzinfo

    def next_after(self, unix_ms: int) -> int | None:
        """Returns the first run time after `unix_ms`, or None if there is none, as for 31 February."""
        day = datetime.fromtimestamp(unix_ms // 1000, self.zone).date() - timedelta(days=1)
        last_day = day.replace(year=min(day.year + YEARS_MAX, 9990), day=1)
        earliest_ms: int | None = None
        while day <= last_day:
            if earliest_ms is not None and earliest_ms < _unix_ms(
                datetime(day.year, day.month, day.day, tzinfo=self.zone)
            ):
                return earliest_ms  # no run on this or a later day can be earlier
            candidate_ms = self._first_run_on(day, unix_ms)
            earliest_ms = (
                candidate_ms
                if earliest_ms is None or (candidate_ms is not None and candidate_ms < earliest_ms)
                else earliest_ms
            )
            day += timedelta(days=1)
        return earliest_ms

    def last_before(self, unix_ms: int, since_unix_ms: int) -> int | None:
        """Returns the last run time that is after `since_unix_ms` and not after `unix_ms`."""
        for step in (timedelta(hours=1), timedelta(days=1), timedelta(days=32), timedelta(days=367)):
            start_ms = unix_ms - int(step.total_seconds() * 1000)
            if start_ms > since_unix_ms and (run_ms := self._last_run(start_ms, unix_ms)) is not None:
                return run_ms
        return self._last_run(since_unix_ms, unix_ms)

    def _last_run(self, since_unix_ms: int, unix_ms: int) -> int | None:
        latest_ms = None
        run_time_ms = self.next_after(since_unix_ms)
        while run_time_ms is not None and run_time_ms <= unix_ms:
            latest_ms = run_time_ms
            run_time_ms = self.next_after(run_time_ms)
        return latest_ms

    def _matches(self, day: date) -> bool:
        if day.month not in self.months:
            return False
        matches_day_of_month = day.day in self.days
        matches_weekday = day.isoweekday() % 7 in self.weekdays
        return matches_day_of_month or matches_weekday if self.either_day else matches_day_of_month and matches_weekday

    def _first_run_on(self, day: date, after_ms: int) -> int | None:
        """Returns the day's first run time after `after_ms`."""
        if not self._matches(day):
            return None
        midnight = datetime(day.year, day.month, day.day, tzinfo=self.zone)
        if (midnight - CHANGE_MAX).utcoffset() != (midnight + timedelta(days=1) + CHANGE_MAX).utcoffset():
            return min(
                (run_time_ms for run_time_ms in self._run_times(midnight) if run_time_ms > after_ms), default=None
            )
        start_ms = _unix_ms(midnight)
        for hour in self.hours:  # the clock does not change on this day, so offsets from midnight are exact
            if start_ms + (hour + 1) * 60 * MINUTE_MS <= after_ms:
                continue
            for minute in self.minutes:
                run_time_ms = start_ms + (hour * 60 + minute) * MINUTE_MS
                if run_time_ms > after_ms:
                    return run_time_ms
        return None

    def _run_times(self, midnight: datetime) -> Iterator[int]:
        """Yields all run times of the day that begins at `midnight`, in no particular order."""
        for hour in self.hours:
            for minute in self.minutes:
                local_time = midnight.replace(hour=hour, minute=minute)
                run_time_ms = _unix_ms(local_time)
                if not self.by_time:
                    yield run_time_ms
                elif datetime.fromtimestamp(run_time_ms // 1000, self.zone).hour == hour:
                    yield run_time_ms
                    yield _unix_ms(local_time.replace(fold=1))


def parse(text: str, zone: str = "") -> Cron:
    """Parses a schedule. `zone` is an IANA name, or empty for UTC. Raises CronError."""
    fields = _MACROS.get(text.strip().lower(), text).lower().split()
    if len(fields) != len(_FIELDS):
        raise CronError(f"{text!r} has {len(fields)} fields and not five, like '0 3 * * *' (every day at 3:00)")
    sets = [_values(word, *field) for word, field in zip(fields, _FIELDS, strict=True)]
    return Cron(
        tuple(sorted(sets[0])),
        tuple(sorted(sets[1])),
        sets[2],
        sets[3],
        frozenset(day % 7 for day in sets[4]),
        either_day=not fields[2].startswith("*") and not fields[4].startswith("*"),
        by_time=fields[1].startswith("*"),
        zone=parse_zone(zone),
    )


def parse_zone(name: str) -> tzinfo:
    """Returns the time zone with this IANA name, or UTC for an empty name. Raises UnknownZone."""
    try:
        return UTC if name in ("", "UTC") else ZoneInfo(name)  # minimal hosts have no tzdata
    except (KeyError, OSError, ValueError, RecursionError) as error:  # ZoneInfoNotFoundError is a KeyError
        raise UnknownZone(f"{name!r} is not a time zone that this host knows, like Europe/Berlin") from error


def _values(word: str, name: str, low: int, high: int, names: dict[str, int]) -> frozenset[int]:
    values: set[int] = set()
    for part in word.split(","):
        extent, slash, step_text = part.partition("/")
        step = _number(step_text, name, 1, high, {}) if slash else 1
        if extent == "*":
            first = low
            last = high - (name == "day of the week")
        else:
            first_text, dash, last_text = extent.partition("-")
            first = _number(first_text, name, low, high, names)
            last = _number(last_text, name, low, high, names) if dash else high if slash else first
            if last < first:
                raise CronError(f"{part!r} is no range for the {name}: it ends before it begins")
        values.update(range(first, last + 1, step))
    return frozenset(values)


def _number(text: str, name: str, low: int, high: int, names: dict[str, int]) -> int:
    if text in names:
        return names[text]
    if not (text.isascii() and text.isdigit()) or len(text) > _DIGITS_MAX or not low <= int(text) <= high:
        raise CronError(f"{text[:100]!r} cannot be the {name}: it must be from {low} to {high}")
    return int(text)


def _unix_ms(moment: datetime) -> int:
    return int(moment.timestamp()) * 1000
