"""Reads pgBackRest's repository: which backup is due, and what a restore must replay."""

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
    """Has a message for the operator."""


def pgbackrest(*arguments: str) -> str:
    command = ["pgbackrest", "--log-level-console=off", "--log-level-stderr=warn", *arguments]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise Refused(f"pgBackRest has failed: {' '.join(done.stderr.split())}")
    return done.stdout


@dataclass(frozen=True)
class Backup:
    label: str
    kind: str
    ended_s: int
    timeline: int  # each promotion and each restore begins a new one
    segment: int  # the last one that it needs


@dataclass(frozen=True)
class Fork:
    """Is a line of a timeline's history: where it leaves an ancestor, and why."""

    parent: int
    segment: int
    reason: str


class Archive:
    """Holds the backups of one app, oldest first."""

    def __init__(self, app: str) -> None:
        (stanza,) = json.loads(pgbackrest("info", f"--stanza={app}", "--output=json"))
        if stanza["status"]["code"] not in (0, NO_STANZA, NO_BACKUP):
            raise Refused(f"pgBackRest has failed: {stanza['repo'][0]['status']['message']}")
        self.backups = [_backup(each) for each in stanza["backup"]]
        self._app = app
        self._folder = f"archive/{app}/{stanza['archive'][-1]['id']}" if self.backups else ""

    def due_backup(self, timeline: int) -> str:
        """Returns the type of the backup to make now, or "". Each timeline gets one at its start, since the last
        primary may have left a gap in the log."""
        if all(each.ended_s < time.time() - FULL_BACKUP_EVERY_S for each in self.backups if each.kind == "full"):
            return "full"
        last = self.backups[-1]
        return "diff" if last.timeline != timeline or last.ended_s < time.time() - BACKUP_EVERY_S else ""

    def plan_restore(self, until_s: float | None) -> tuple[Backup, int]:
        """Returns the backup to begin with and the timeline to follow, up to that time or to the end of the log."""
        if not self.backups:
            raise Refused(f"The repository has no backup of the app {self._app}.")
        earlier = [each for each in self.backups if until_s is None or each.ended_s < until_s]
        if not earlier:
            raise Refused(f"The oldest backup is of {_time_text(self.backups[0].ended_s)}. Choose a later time.")
        histories, segments = self._list()
        # That of the time, and not the newest: an earlier restore may have given this one up.
        begun = [number for number, archived_s in histories.items() if until_s is None or archived_s <= until_s]
        timeline = max([earlier[-1].timeline, *begun, *(number for number, _ in segments if until_s is None)])
        for later in sorted(number for number in histories if number > timeline):
            last = self._history(later)[-1]
            # A successor's log has the end of this one, unless the member that took over was behind the archive.
            is_behind = any(its == timeline and number >= last.segment for its, number in segments)
            if (last.parent, last.reason) == (timeline, FAILOVER) and not is_behind:
                timeline = later
        forks = self._history(timeline) if timeline in histories else []
        usable = [e for e in earlier if e.timeline == timeline or any(_precedes(e, fork) for fork in forks)]
        backup = (usable or earlier)[-1]
        ends_s, is_whole = _end_of_log(backup, timeline, forks, segments)
        is_beyond = until_s is not None and int(until_s) > ends_s  # the repository has whole seconds
        if not is_whole and (until_s is None or is_beyond):
            raise Refused(f"The archive has a gap after {_time_text(ends_s)}. Choose an earlier time.")
        if is_beyond:
            raise Refused(f"The archive ends at {_time_text(ends_s)}. Choose an earlier time, or `latest`.")
        return backup, timeline

    def _list(self) -> tuple[dict[int, int], dict[tuple[int, int], int]]:
        """Returns when each history was archived, by timeline, and each segment, by timeline and number."""
        histories, segments = {}, {}
        for path, file in json.loads(pgbackrest("repo-ls", "--recurse", "--output=json", self._folder)).items():
            if found := re.fullmatch(r"(\w{8})\.history", path):
                histories[int(found[1], 16)] = file["time"]
            elif found := re.fullmatch(r"\w{16}/(\w{24})-.*", path):
                segments[_segment(found[1])] = file["time"]
        return histories, segments

    def _history(self, timeline: int) -> list[Fork]:
        text = pgbackrest("repo-get", f"--stanza={self._app}", f"{self._folder}/{timeline:08X}.history")
        lines = re.findall(r"^(\d+)\t(\w+)/(\w+)\t(.*)$", text, re.MULTILINE)
        return [Fork(int(n), (int(high, 16) << 32 | int(low, 16)) >> SEGMENT_BITS, why) for n, high, low, why in lines]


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
    is the last of the timeline. PostgreSQL would take a gap for the end, and say nothing."""
    number, ends_s = backup.segment, backup.ended_s
    while (key := (next((fork.parent for fork in forks if number < fork.segment), timeline), number)) in segments:
        number, ends_s = number + 1, max(ends_s, segments[key])
    is_known = backup.timeline in (timeline, *(fork.parent for fork in forks))
    return ends_s, is_known and not any(its == timeline and later >= number for its, later in segments)


def _time_text(unix_s: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S+00", time.gmtime(unix_s))
