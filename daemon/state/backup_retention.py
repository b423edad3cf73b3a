"""Decides which backups `keep` covers, which are spared regardless, and what the cluster remembers of them. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from datetime import datetime
from itertools import pairwise
from statistics import median_low

from proto.backup_policy_pb2 import BackupPolicy
from proto.data_backups_pb2 import BackupSnapshot, BackupStatus
from proto.rules.cron import parse, parse_zone
from spec.formatting import bytes_text, plural, utc_text
from spec.volumes.backups import DUMP, ID_CHARACTERS, STOPPED

RECENT_MS = 48 * 3_600_000
KNOWN_MAX = 128  # backups of one volume or target
SHRUNK_FACTOR = 4
SHRUNK_BYTES_MIN = 64 << 10  # of the earlier backup; smaller ones vary too much
SHRUNK_FILES_MIN = 20  # likewise
SAMPLE_RUNS_MAX = 100  # of a schedule, from which its interval is estimated
SHOWN_MAX = 5

_PERIODS: dict[str, Callable[[datetime], object]] = {
    "hourly": lambda moment: (moment.date(), moment.hour),
    "daily": datetime.date,
    "weekly": lambda moment: moment.isocalendar()[:2],
    "monthly": lambda moment: (moment.year, moment.month),
    "yearly": lambda moment: moment.year,
}


def covered(snapshots: Sequence[BackupSnapshot], policy: BackupPolicy) -> set[str]:
    """Returns the ids that `keep` covers, by the rules of restic 0.17 and later: a rule that finds fewer periods
    than it asks for also keeps the oldest snapshot. `snapshots` are sorted oldest first."""
    zone = parse_zone(policy.time_zone)
    kept = set[str]()
    for rule, count in policy.keep.ListFields():
        period = _PERIODS.get(rule.name)
        last_of = {
            period(datetime.fromtimestamp(each.unix_ms / 1000, zone)) if period else each.id: each.id
            for each in snapshots
        }
        kept.update([*last_of.values()][-count:])
        if len(last_of) < count and snapshots:
            kept.add(snapshots[0].id)
    return kept


def expired(snapshots: Sequence[BackupSnapshot], policy: BackupPolicy, now_unix_ms: int) -> list[BackupSnapshot]:
    """Returns the backups to remove from one series, oldest first. A backup that is manual, shrunken or behind
    displaces no other, and the files of a stopped database displace none of its dumps."""
    if not policy.keep.ListFields():
        return []
    scheduled = [each for each in snapshots if not (each.manual or each.incomplete)]
    kept = covered(scheduled, policy) | covered(
        [each for each in scheduled if not (each.shrunk or each.behind)], policy
    )
    if scheduled and scheduled[-1].kind == STOPPED:
        kept |= covered([each for each in scheduled if each.kind == DUMP and not each.shrunk], policy)
    return [each for each in scheduled if each.id not in kept and each.unix_ms < now_unix_ms - RECENT_MS]


def keeps_less(before: BackupPolicy | None, after: BackupPolicy | None, known: Iterable[BackupSnapshot]) -> bool:
    """Returns whether the policy change can remove backups that would have stayed."""
    if after is None or after == before or not after.keep.ListFields():
        return False
    if before is None or not before.keep.ListFields():
        return True
    if any(getattr(after.keep, rule.name) < count for rule, count in before.keep.ListFields()):
        return True
    if not (before.keep.last and after.cron) or after.cron == before.cron:
        return False
    # The backups show the schedule that made them, which several steps may have changed or removed since.
    moments = sorted(each.unix_ms for each in known if not each.manual)[-before.keep.last :]
    made_ms = before.keep.last * median_low([late - early for early, late in pairwise(moments)] or [0])
    return _reach_ms(after) < 0.9 * max(made_ms, _reach_ms(before) if before.cron else 0)


def _reach_ms(policy: BackupPolicy) -> float:
    """Estimates how far back `keep.last` reaches."""
    cron = parse(policy.cron, policy.time_zone)
    moments = [0]
    while len(moments) <= SAMPLE_RUNS_MAX and (moment := cron.next_after(moments[-1])) is not None:
        moments.append(moment)
    return policy.keep.last * (moments[-1] - moments[1]) / (len(moments) - 2) if len(moments) > 2 else 0


def has_shrunk(made: BackupSnapshot, before: BackupSnapshot) -> bool:
    """Returns whether a backup is much smaller than the one before. A dump is not compared with files."""
    if made.series != before.series or (made.kind == DUMP) != (before.kind == DUMP):
        return False
    sizes = (
        (_dump_bytes(made), _dump_bytes(before), SHRUNK_BYTES_MIN),
        (made.bytes - _dump_bytes(made), before.bytes - _dump_bytes(before), SHRUNK_BYTES_MIN),
        (made.files, before.files, SHRUNK_FILES_MIN),
    )
    return any(then >= least and now * SHRUNK_FACTOR < then for now, then, least in sizes)


def _dump_bytes(snapshot: BackupSnapshot) -> int:
    return snapshot.bytes if snapshot.kind == DUMP and not snapshot.link else snapshot.dump_bytes


def remember(status: BackupStatus, snapshots: Iterable[BackupSnapshot], policy: BackupPolicy | None) -> None:
    """Replaces `status.known`. If there are too many, drops first those that would expire next."""
    known = [*map(brief, snapshots)]
    if len(known) > KNOWN_MAX:
        kept = covered([each for each in known if not each.manual], policy or BackupPolicy())
        known.sort(key=lambda each: (each.shrunk, each.manual or each.id in kept, each.unix_ms))
    del status.known[:]
    status.known.extend(sorted(known[-KNOWN_MAX:], key=lambda each: each.unix_ms))


def brief(snapshot: BackupSnapshot) -> BackupSnapshot:
    kept = {name: getattr(snapshot, name) for name in ("unix_ms", "manual", "shrunk", "behind", "bytes", "files")}
    return BackupSnapshot(id=snapshot.id[:ID_CHARACTERS], **kept)


def annotate(snapshots: Iterable[BackupSnapshot], status: BackupStatus) -> None:
    """Adds to the snapshots, in place, what only the cluster knows about them."""
    known = {each.id: each for each in status.known}
    for each in snapshots:
        each.incomplete = each.incomplete or each.id.startswith(tuple(status.incomplete_ids))
        if (noted := known.get(each.id[:ID_CHARACTERS])) is not None:
            each.manual = each.manual or noted.manual
            each.shrunk = noted.shrunk
            each.bytes, each.files = each.bytes or noted.bytes, each.files or noted.files


def format_size(snapshot: BackupSnapshot) -> str:
    if snapshot.kind != DUMP:
        return f"{bytes_text(snapshot.bytes)} in {plural(snapshot.files, 'file')}"
    files = f" and {bytes_text(snapshot.bytes - snapshot.dump_bytes)} in {plural(snapshot.files - 1, 'file')}"
    return f"a dump of {bytes_text(_dump_bytes(snapshot))}{files * (snapshot.files > 1)}"


def format_backups(snapshots: Sequence[BackupSnapshot]) -> str:
    """Lists or summarises backups, which are sorted oldest first, for a message."""
    if len(snapshots) > SHOWN_MAX:
        return f"{len(snapshots)} backups from {utc_text(snapshots[0].unix_ms)} to {utc_text(snapshots[-1].unix_ms)}"
    return ", ".join(f"backup {each.id[:ID_CHARACTERS]} of {utc_text(each.unix_ms)}" for each in snapshots)
