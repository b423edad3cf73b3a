"""Exposes this voter's scheduled backups as metrics."""

from __future__ import annotations

from collections.abc import Iterator

from daemon.node.config.sections import BackupConfig
from daemon.node.metrics import Family, Sample, family
from daemon.operations.backup.cluster.schedule import ScheduledBackups


def backup_metrics(backups: ScheduledBackups, config: BackupConfig) -> Iterator[Family]:
    """Yields the metric families, which have no samples if no backups are configured."""
    newest_s = None if backups.newest_unix_ms is None else backups.newest_unix_ms / 1000
    for name, help, value in (
        ("last_success_timestamp_seconds", "Unix time of this voter's newest scheduled backup; 0: none.", newest_s),
        ("interval_seconds", "Time between two scheduled backups.", config.every_ms / 1000),
        ("failing", "1 if the last attempt at a scheduled backup failed or hangs.", bool(backups.current_problem())),
    ):
        yield family(f"fairway_backup_{name}", help, [Sample({}, value)] if config.folder and value is not None else [])
