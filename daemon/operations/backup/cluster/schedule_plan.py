"""Decides when the next scheduled backup is due, what it is called, and which old ones to remove. Pure."""

from __future__ import annotations

import calendar
import re
import time
from collections.abc import Iterable
from dataclasses import dataclass

SUFFIX = ".fairway-backup"
SKEW_MS_MAX = 60_000  # tolerated clock skew between voters that share a folder
_NAME = re.compile(r"(?P<cluster>.+)-(?P<moment>\d{8}T\d{6})Z-r(?P<revision>\d+)" + re.escape(SUFFIX))
_TIME_FORMAT = "%Y%m%dT%H%M%S"


@dataclass(frozen=True)
class Step:
    """Says whether a backup is due, how long to wait otherwise, and which files to remove."""

    due: bool
    wait_ms: int
    remove: tuple[str, ...]


def file_name(cluster_name: str, now_unix_ms: int, revision: int) -> str:
    """Returns a name that sorts by time within one cluster: prod-20260131T120000Z-r1234.fairway-backup."""
    moment = time.strftime(_TIME_FORMAT, time.gmtime(now_unix_ms / 1000))
    return f"{cluster_name}-{moment}Z-r{revision}{SUFFIX}"


def plan_schedule(names: Iterable[str], cluster_name: str, now_unix_ms: int, every_ms: int, keep: int) -> Step:
    """Returns the next step, given the `names` of the files in the folder.

    Files that are not named like this cluster's backups are ignored. A clock that went back does not stop backups:
    those from the future are neither counted nor removed.
    """
    backups = _past_backups(names, cluster_name, now_unix_ms, every_ms)
    expired_names = tuple(name for _, name in backups[: max(len(backups) - keep, 0)])
    if not backups:
        return Step(True, 0, expired_names)
    age_ms = max(now_unix_ms - backups[-1][0], 0)
    return Step(age_ms >= every_ms, max(every_ms - age_ms, 0), expired_names)


def newest_unix_ms(names: Iterable[str], cluster_name: str, now_unix_ms: int, every_ms: int) -> int:
    """Returns the time of the newest backup that the schedule counts, or 0 if there is none."""
    return max((unix_ms for unix_ms, _ in _past_backups(names, cluster_name, now_unix_ms, every_ms)), default=0)


def _past_backups(names: Iterable[str], cluster_name: str, now_unix_ms: int, every_ms: int) -> list[tuple[int, str]]:
    """Returns the time and name of each backup of this cluster that is not from the future, oldest first."""
    backups = sorted((unix_ms, name) for name in names if (unix_ms := _created_unix_ms(name, cluster_name)) is not None)
    return [entry for entry in backups if entry[0] <= now_unix_ms + min(SKEW_MS_MAX, every_ms)]


def _created_unix_ms(name: str, cluster_name: str) -> int | None:
    match = _NAME.fullmatch(name)
    if match is None or match["cluster"] != cluster_name:
        return None
    try:
        moment = time.strptime(match["moment"], _TIME_FORMAT)
    except ValueError:
        return None
    return calendar.timegm(moment) * 1000
