"""Converts between snapshot metadata and restic tags.

A database's backup can be two snapshots: its dump, and the volume's other files. They share the same `link` tag.
Retention is applied to each `series` separately. `history` identifies the restore from which the cluster descends, if
any. `stamp` increases before each backup, and reveals if the cluster's state has since been rolled back.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import Any

from proto.data_backups_pb2 import BackupSnapshot
from spec.volumes.backups import FILES

OURS = "fairway"  # the tag of every snapshot that Fairway makes
INCOMPLETE = "incomplete"
MANUAL = "manual"
BEHIND = "behind"  # the volume had reverted to older data, so a restore uses this snapshot only on request
_NUMBERS = {"stamp": "stamp_unix_ms", "disk": "disk_bytes"}
_DIGITS_MAX = 18  # decimal digits that always fit into 64 bits
_PORT_DIGITS_MAX = 5
_FIELDS = {"cluster": "cluster_id"} | {name: name for name in ("kind", "tenant", "volume", "series", "history", "link")}


def tags_of(snapshot: BackupSnapshot) -> list[str]:
    """Returns a snapshot's tags.

    A dump's accompanying files get no `volume` tag, so the latest snapshot with that tag is the dump.
    """
    values = {key: value for key, name in (_FIELDS | _NUMBERS).items() if (value := getattr(snapshot, name))}
    if snapshot.kind == FILES:
        values["files-of"] = values.pop("volume", "")
    pairs = (f"{key}={value}" for key, value in values.items())
    flags = [MANUAL] * snapshot.manual + [BEHIND] * snapshot.behind
    images = (f"image={digest}" for digest in snapshot.images)
    return [OURS, *pairs, *flags, *images, *(f"port={port}" for port in snapshot.ports)]


def snapshot_of(entry: Mapping[str, Any]) -> BackupSnapshot:
    """Parses an entry of `restic snapshots --json`."""
    tags = entry.get("tags") or ()
    unix_ms = int(datetime.fromisoformat(entry["time"]).timestamp() * 1000)
    snapshot = BackupSnapshot(id=entry["id"], unix_ms=unix_ms, cluster_name=entry.get("hostname", ""))
    snapshot.incomplete = INCOMPLETE in tags
    snapshot.manual = MANUAL in tags
    snapshot.behind = BEHIND in tags
    summary = entry.get("summary") or {}  # since restic 0.17
    snapshot.bytes = summary.get("total_bytes_processed", 0)
    snapshot.files = summary.get("total_files_processed", 0)
    for key, _, value in (tag.partition("=") for tag in tags):
        if key == "image":
            snapshot.images.append(value)
        elif key == "port" and value.isdecimal() and len(value) <= _PORT_DIGITS_MAX:
            snapshot.ports.append(int(value))
        elif key in _FIELDS:
            setattr(snapshot, _FIELDS[key], value)
        elif key in _NUMBERS and value.isdecimal() and len(value) <= _DIGITS_MAX:
            setattr(snapshot, _NUMBERS[key], int(value))
    return snapshot


def merge_dumps(snapshots: Iterable[BackupSnapshot]) -> list[BackupSnapshot]:
    """Returns the backups, oldest first, merging each dump with its files. A dump that lacks them is incomplete."""
    by_time = sorted(snapshots, key=lambda snapshot: snapshot.unix_ms)
    files = {snapshot.link: snapshot for snapshot in by_time if snapshot.kind == FILES}
    backups = [snapshot for snapshot in by_time if snapshot.kind != FILES]
    for snapshot in backups:
        if snapshot.link in files:
            join(snapshot, files[snapshot.link])
        elif snapshot.link:
            snapshot.incomplete = True
    return backups


def join(dump: BackupSnapshot, files: BackupSnapshot) -> None:
    """Merges the snapshot of a dump's files into `dump`, in place."""
    dump.files_id = files.id
    dump.dump_bytes = dump.bytes
    dump.incomplete = dump.incomplete or files.incomplete
    dump.bytes = dump.bytes + files.bytes
    dump.files = dump.files + files.files
