"""The tags by which a snapshot says whose it is. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import Any

from proto.data_backups_pb2 import BackupSnapshot
from spec.volumes.backups import FILES

OURS, INCOMPLETE, MANUAL, BEHIND = "fairway", "incomplete", "manual", "behind"
_NUMBERS = {"stamp": "stamp_unix_ms", "disk": "disk_bytes"}
_DIGITS_MAX = 18  # that fit into 64 bits
_FIELDS = {"cluster": "cluster_id"} | {each: each for each in ("kind", "tenant", "volume", "series", "history", "link")}


def tags_of(snapshot: BackupSnapshot) -> list[str]:
    """The files that come with a dump have no tag `volume`, so that the latest snapshot with that tag is the dump."""
    values = {key: value for key, name in (_FIELDS | _NUMBERS).items() if (value := getattr(snapshot, name))}
    if snapshot.kind == FILES:
        values["files-of"] = values.pop("volume", "")
    named = (f"{key}={value}" for key, value in values.items())
    flags = [MANUAL] * snapshot.manual + [BEHIND] * snapshot.behind
    return [OURS, *named, *flags, *(f"image={digest}" for digest in snapshot.images)]


def snapshot_of(listed: Mapping[str, Any]) -> BackupSnapshot:
    """From an entry of `restic snapshots --json`."""
    tags = listed.get("tags") or ()
    unix_ms = int(datetime.fromisoformat(listed["time"]).timestamp() * 1000)
    snapshot = BackupSnapshot(id=listed["id"], unix_ms=unix_ms, cluster_name=listed.get("hostname", ""))
    snapshot.incomplete, snapshot.manual, snapshot.behind = INCOMPLETE in tags, MANUAL in tags, BEHIND in tags
    summary = listed.get("summary") or {}  # since restic 0.17
    snapshot.bytes, snapshot.files = summary.get("total_bytes_processed", 0), summary.get("total_files_processed", 0)
    for key, _, value in (each.partition("=") for each in tags):
        if key == "image":
            snapshot.images.append(value)
        elif key in _FIELDS:
            setattr(snapshot, _FIELDS[key], value)
        elif key in _NUMBERS and value.isdecimal() and len(value) <= _DIGITS_MAX:
            setattr(snapshot, _NUMBERS[key], int(value))
    return snapshot


def joined(snapshots: Iterable[BackupSnapshot]) -> list[BackupSnapshot]:
    """Oldest first, with a dump and its files as one backup. A dump whose files are missing is incomplete."""
    found = sorted(snapshots, key=lambda each: each.unix_ms)
    files = {each.link: each for each in found if each.kind == FILES}
    backups = [each for each in found if each.kind != FILES]
    for each in backups:
        if each.link in files:
            join(each, files[each.link])
        elif each.link:
            each.incomplete = True
    return backups


def join(dump: BackupSnapshot, files: BackupSnapshot) -> None:
    """Changes `dump` in place."""
    dump.files_id, dump.dump_bytes, dump.incomplete = files.id, dump.bytes, dump.incomplete or files.incomplete
    dump.bytes, dump.files = dump.bytes + files.bytes, dump.files + files.files
