"""Implements the options of `volume backup` that change the schedule.

A `*_LEVEL` is a feature level: the cluster reaches it once all hosts run a version that has those features.
"""

from __future__ import annotations

import argparse

from cli.commands.inspect import fetch
from cli.commands.volumes import backups
from cli.commands.volumes.schedule_options import SCHEDULES_FEATURE_NAME, policy_from_options
from cli.connection import connect
from cli.feature_level import require_level
from cli.printing import output
from connection.failure import EXIT_USAGE, CommandFailed
from proto.backup_policy_pb2 import BackupPolicy
from proto.rules.levels import RECOVERY_LEVEL
from proto.storage_pb2 import ChangeVolumeRequest
from spec.volumes.backup_policies import format_retention


def back_up(options: argparse.Namespace) -> int:
    """Changes the volume's schedule if a schedule option is given, and otherwise backs it up now."""
    changes_schedule = options.schedule or options.time_zone or options.keep
    if not (changes_schedule or options.stop):
        return backups.back_up(options)
    operation = f"change the schedule of volume {options.volume}"
    if options.cancel or options.accept_size or options.accept_older:
        raise CommandFailed(operation, "--cancel, --accept-size and --accept-older are for a single backup", EXIT_USAGE)
    if options.stop and (changes_schedule or options.to):
        raise CommandFailed(operation, "--stop takes no target and no schedule", EXIT_USAGE)
    request = ChangeVolumeRequest(volume=options.volume, force=options.yes)
    if options.stop:
        request.stop_backups = True
    else:
        request.backup.CopyFrom(policy_from_options(options, operation))
    cluster = connect(options)
    require_level(cluster, operation, RECOVERY_LEVEL, SCHEDULES_FEATURE_NAME)
    (volume,) = fetch(cluster, "volume", cluster.ask(operation).ChangeVolume(request).volume_id).volumes
    return output.print_result(options, volume, f"Volume {options.volume} {_describe_policy(volume.backup)}.")


def _describe_policy(policy: BackupPolicy) -> str:
    if not policy.target:
        return "is no longer backed up; its backups are kept"
    if not policy.cron:
        return f"is backed up to {policy.target} only on request"
    schedule = f'"{policy.cron}" ({policy.time_zone or "UTC"})'
    return f"is backed up to {policy.target} at {schedule}, and keeps {format_retention(policy.keep) or 'all backups'}"
