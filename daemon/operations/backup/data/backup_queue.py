"""Lets the requested backups of one volume to several targets take turns, and keeps their results. Pure."""

from __future__ import annotations

from daemon.node.errors import Kind, Refused
from proto.data_backups_pb2 import BackupResult, BackupRun, BackupStatus
from proto.objects_pb2 import Volume
from spec.volumes.backup_policies import POLICIES_MAX

QUEUED_MAX = 2 * POLICIES_MAX
ENDED_MAX = QUEUED_MAX + 1


def join(status: BackupStatus, run: BackupRun) -> BackupRun:
    """Starts or queues the run, unless there is one to its target. Returns the one in `status`. Raises Refused."""
    if not status.HasField("run"):
        status.run.CopyFrom(run)
    for existing in (status.run, *status.queued):
        if existing.target == run.target:
            return existing
    if len(status.queued) >= QUEUED_MAX:
        raise Refused(f"{QUEUED_MAX} backups of the volume wait already; try again later", Kind.EXHAUSTED)
    status.queued.append(run)
    return status.queued[-1]


def advance(volume: Volume, obstacle: str, now_unix_ms: int) -> None:
    """Begins the next queued backup after one has ended, in place.

    All of them end instead if that one was cancelled, or if `obstacle` says why the volume cannot be backed up now.
    """
    status = volume.backup_status
    if status.queued or (volume.backup.more and not status.last.scheduled):
        _keep(status, status.last)
    if status.last.cancelled or obstacle:
        abandon(status, f"the volume {obstacle}" if obstacle else "it was cancelled", now_unix_ms)
    elif status.queued:
        status.run.CopyFrom(status.queued[0])
        status.run.started_unix_ms = now_unix_ms
        del status.queued[0]


def abandon(status: BackupStatus, reason: str, now_unix_ms: int) -> None:
    """Ends the queued backups, in place."""
    for run in status.queued:
        run.result.CopyFrom(BackupResult(error=reason, postponed=True, finished_unix_ms=now_unix_ms))
        _keep(status, run)
    del status.queued[:]


def _keep(status: BackupStatus, run: BackupRun) -> None:
    if (index := next((i for i, ended in enumerate(status.ended) if ended.target == run.target), None)) is not None:
        del status.ended[index]
    status.ended.append(run)
    del status.ended[:-ENDED_MAX]
