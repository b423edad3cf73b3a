"""Finds problems with backup targets. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from daemon.monitoring.doctor.findings.builders import shown_note, warning
from daemon.state.backups import target_problems
from proto.data_backups_pb2 import BackupTarget
from proto.doctor_pb2 import Finding


def backup_findings(targets: Sequence[BackupTarget], now_unix_ms: int) -> Iterator[Finding]:
    for target in targets:
        yield from (
            warning("volumes", problem.message, problem.advice) for problem in target_problems(target, now_unix_ms)
        )
    if targets and not any(target.HasField("policy") for target in targets):
        advice = f"`fairway cluster backup --to {targets[0].meta.name}`"
        yield shown_note("volumes", "the cluster's state and its loaded images go to no backup target", advice)
