"""What `doctor` says of backup targets, and of data that exist only once. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from daemon.doctor.finding_words import note, warning
from daemon.state.backups import target_problems
from daemon.state.claims import has_held_data, is_lost
from daemon.state.tenants import name_in_cluster
from proto.data_backups_pb2 import BackupTarget
from proto.doctor_pb2 import Finding
from proto.objects_pb2 import Volume
from spec.volumes.storage import IMAGE, LOCAL, driver_of
from spec.words import names_text

NAMES_MAX = 10


def backup_findings(volumes: Sequence[Volume], targets: Sequence[BackupTarget], now_unix_ms: int) -> Iterator[Finding]:
    for target in targets:
        yield from (warning("volumes", each.message, each.advice) for each in target_problems(target, now_unix_ms))
    if bare := sorted(name_in_cluster(each) for each in volumes if _exists_once(each)):
        message = f"neither copies nor scheduled backups protect {names_text(bare, 'volumes', NAMES_MAX)}"
        yield note("volumes", message, "add x-fairway.backup to each volume; see `fairway backup target create --help`")
    if targets and not any(each.HasField("policy") for each in targets):
        advice = f"`fairway backup cluster --to {targets[0].meta.name}`"
        yield note("volumes", "the cluster's state and its loaded images go to no backup target", advice)


def _exists_once(volume: Volume) -> bool:
    holds_data = has_held_data(volume) and not (volume.removing or volume.unchanged or is_lost(volume))
    return (
        holds_data and driver_of(volume.storage) in (LOCAL, IMAGE) and not (volume.storage.copies or volume.backup.cron)
    )
