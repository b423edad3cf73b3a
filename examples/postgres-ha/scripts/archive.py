"""Reads pgBackRest's repository to find which backup is due, and what a restore must replay.

"The log" is PostgreSQL's write-ahead log (WAL), and a *history* is a timeline's history file.
"""

import json
import re
import subprocess
import time
from dataclasses import dataclass
from typing import Any

BACKUP_EVERY_S, FULL_BACKUP_EVERY_S = 24 * 3600, 7 * 24 * 3600
NO_STANZA, NO_BACKUP = 1, 2  # codes of `pgbackrest info`
SEGMENT_BITS = 24  # a segment of the log has 16 MiB
FAILOVER = "no recovery target specified"  # how a history file gives the reason, unless it is a restore to a time


class Refused(Exception):
    """Reports a failure, with a message for the operator."""


def pgbackrest(*arguments: str) -> str:
    command = ["pgbackrest", "--log-level-console=off", "--log-level-stderr=warn", *arguments]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    if result.returncode:
        raise Refused(f"pgBackRest has failed: {' '.join(result.stderr.split())}")
    return result.stdout


@dataclass(frozen=True)
class Backup:
    label: str
    kind: str
    ended_s: int
    timeline: int  # each promotion and each restore begins a new one
    segment: int  # the last log segment that the backup needs


@dataclass(frozen=True)
class Fork:
    """Holds a line of a timeline's history: where the timeline branches off from an ancestor, and why."""

    parent: int
    segment: int
    reason: str


class Archive:
    """Holds the backups of one app, oldest first."""

    def __init__(self, app: str) -> None:
        (stanza,) = json.loads(pgbackrest("info", f"--stanza={app}", "--output=json"))
        if stanza["status"]["code"] not in (0, NO_STANZA, NO_BACKUP):
            raise Refused(f"pgBackRest has failed: {stanza['repo'][0]['status']['message']}")
        self.backups = [_backup(info) for info in stanza["backup"]]
        self._app = app
        self._folder = f"archive/{app}/{stanza['archive'][-1]['id']}" if self.backups else ""

    def due_backup(self, timeline: int) -> str:
        """Returns the type of the backup to make now, or "". Each timeline gets one at its start, since the last
        primary may have left a gap in the log."""
        if all(backup.ended_s < time.time() - FULL_BACKUP_EVERY_S for backup in self.backups if backup.kind == "full"):
            return "full"
        last = self.backups[-1]
        return "diff" if last.timeline != timeline or last.ended_s < time.time() - BACKUP_EVERY_S else ""

    def plan_restore(self, until_s: float | None) -> tuple[Backup, int]:
        """Returns the backup to begin with and the timeline to follow, up to that time or to the end of the log."""
        if not self.backups:
            raise Refused(f"The repository has no backup of the app {self._app}.")
        earlier_backups = [backup for backup in self.backups if until_s is None or backup.ended_s < until_s]
        if not earlier_backups:
            raise Refused(f"The oldest backup is of {_time_text(self.backups[0].ended_s)}. Choose a later time.")
        histories, segments = self._list()
        # Follow the timeline that was current at the target time. It need not be an ancestor of the newest one, since
        # an earlier restore may have abandoned it.
        started_timelines = [
            number for number, archived_s in histories.items() if until_s is None or archived_s <= until_s
        ]
        timeline = max(
            [earlier_backups[-1].timeline, *started_timelines, *(number for number, _ in segments if until_s is None)]
        )
        for later_timeline in sorted(number for number in histories if number > timeline):
            last_fork = self._history(later_timeline)[-1]
            # After a failover, the next timeline includes the end of this one, unless the new primary lagged behind
            # the archive.
            is_behind = any(
                segment_timeline == timeline and number >= last_fork.segment for segment_timeline, number in segments
            )
            if (last_fork.parent, last_fork.reason) == (timeline, FAILOVER) and not is_behind:
                timeline = later_timeline
        forks = self._history(timeline) if timeline in histories else []
        usable_backups = [
            backup
            for backup in earlier_backups
            if backup.timeline == timeline or any(_precedes(backup, fork) for fork in forks)
        ]
        backup = (usable_backups or earlier_backups)[-1]
        ends_s, has_no_gap = _end_of_log(backup, timeline, forks, segments)
        is_beyond = until_s is not None and int(until_s) > ends_s  # the repository stores whole seconds
        if not has_no_gap and (until_s is None or is_beyond):
            raise Refused(f"The archive has a gap after {_time_text(ends_s)}. Choose an earlier time.")
        if is_beyond:
            raise Refused(f"The archive ends at {_time_text(ends_s)}. Choose an earlier time, or `latest`.")
        return backup, timeline

    def _list(self) -> tuple[dict[int, int], dict[tuple[int, int], int]]:
        """Returns when each history was archived, by timeline, and each segment, by timeline and number."""
        histories, segments = {}, {}
        for path, file in json.loads(pgbackrest("repo-ls", "--recurse", "--output=json", self._folder)).items():
            if match := re.fullmatch(r"(\w{8})\.history", path):
                histories[int(match[1], 16)] = file["time"]
            elif match := re.fullmatch(r"\w{16}/(\w{24})-.*", path):
                segments[_segment(match[1])] = file["time"]
        return histories, segments

    def _history(self, timeline: int) -> list[Fork]:
        text = pgbackrest("repo-get", f"--stanza={self._app}", f"{self._folder}/{timeline:08X}.history")
        lines = re.findall(r"^(\d+)\t(\w+)/(\w+)\t(.*)$", text, re.MULTILINE)
        return [
            Fork(int(parent), (int(high, 16) << 32 | int(low, 16)) >> SEGMENT_BITS, reason)
            for parent, high, low, reason in lines
        ]


def _backup(info: dict[str, Any]) -> Backup:
    return Backup(info["label"], info["type"], info["timestamp"]["stop"], *_segment(info["archive"]["stop"]))


def _segment(name: str) -> tuple[int, int]:
    """Returns the timeline and the number of a segment."""
    return int(name[:8], 16), int(name[8:16], 16) << 32 - SEGMENT_BITS | int(name[16:], 16)


def _precedes(backup: Backup, fork: Fork) -> bool:
    return backup.timeline == fork.parent and backup.segment < fork.segment


def _end_of_log(
    backup: Backup, timeline: int, forks: list[Fork], segments: dict[tuple[int, int], int]
) -> tuple[int, bool]:
    """Follows the log from a backup on. Returns when its last segment before any gap was archived, and whether that
    is the last of the timeline. PostgreSQL would silently treat a gap as the end of the log."""
    number, ends_s = backup.segment, backup.ended_s
    while (key := (next((fork.parent for fork in forks if number < fork.segment), timeline), number)) in segments:
        number, ends_s = number + 1, max(ends_s, segments[key])
    is_known = backup.timeline in (timeline, *(fork.parent for fork in forks))
    return ends_s, is_known and not any(
        segment_timeline == timeline and later >= number for segment_timeline, later in segments
    )


def _time_text(unix_s: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S+00", time.gmtime(unix_s))
