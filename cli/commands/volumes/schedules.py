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
from connection.cluster import Cluster
from connection.failure import EXIT_USAGE, CommandFailed
from proto.backup_policy_pb2 import BackupPolicy
from proto.rules.levels import DATA_SAFETY_LEVEL, RECOVERY_LEVEL
from proto.storage_pb2 import ChangeVolumeRequest
from spec.volumes.backup_policies import SEVERAL_TARGETS, format_retention, split_policies


def back_up(options: argparse.Namespace) -> int:
    """Changes the volume's schedule if a schedule option is given, and otherwise backs it up now."""
    changes_schedule = options.schedule or options.time_zone or options.keep or options.add
    if not (changes_schedule or options.stop):
        return backups.back_up(options)
    operation = f"change the schedule of volume {options.volume}"
    request = _request(options, operation, bool(changes_schedule))
    cluster = connect(options)
    require_level(cluster, operation, RECOVERY_LEVEL, SCHEDULES_FEATURE_NAME)
    if options.add or request.stop_backups_to:
        require_level(cluster, operation, DATA_SAFETY_LEVEL, SEVERAL_TARGETS)
    earlier_targets = _targets_by_volume(cluster, options.volume) if request.backup.target else {}
    (volume,) = fetch(cluster, "volume", cluster.ask(operation).ChangeVolume(request).volume_id).volumes
    policies = split_policies(volume.backup)
    if (earlier := earlier_targets.get(volume.meta.id)) and all(policy.target != earlier for policy in policies):
        output.warn(f"the volume is no longer backed up to {earlier}; to have both, give that a schedule with --add")
    summary = "; it ".join(map(_describe_policy, policies)) or "is no longer backed up; its backups are kept"
    return output.print_result(options, volume, f"Volume {options.volume} {summary}.")


def _request(options: argparse.Namespace, operation: str, changes_schedule: bool) -> ChangeVolumeRequest:
    if options.cancel or options.accept_size or options.accept_older:
        raise CommandFailed(operation, "--cancel, --accept-size and --accept-older are for a single backup", EXIT_USAGE)
    if options.stop and changes_schedule:
        raise CommandFailed(operation, "--stop takes no schedule", EXIT_USAGE)
    if options.add and not options.to:
        raise CommandFailed(operation, "--add needs a target; name one with --to", EXIT_USAGE)
    request = ChangeVolumeRequest(volume=options.volume, force=options.yes)
    if options.stop and options.to:
        request.stop_backups_to = options.to
    elif options.stop:
        request.stop_backups = True
    else:
        (request.add_backup if options.add else request.backup).CopyFrom(policy_from_options(options, operation))
    return request


def _targets_by_volume(cluster: Cluster, name: str) -> dict[str, str]:
    """Returns the first target of the volumes with this name, by their ids."""
    try:
        return {volume.meta.id: volume.backup.target for volume in fetch(cluster, "volume", name).volumes}
    except CommandFailed:
        return {}  # the change itself says what is wrong


def _describe_policy(policy: BackupPolicy) -> str:
    if not policy.cron:
        return f"is backed up to {policy.target} only on request"
    schedule = f'"{policy.cron}" ({policy.time_zone or "UTC"})'
    return f"is backed up to {policy.target} at {schedule}, and keeps {format_retention(policy.keep) or 'all backups'}"
