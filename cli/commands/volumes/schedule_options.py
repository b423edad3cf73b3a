"""Reads the options of `volume create` and `volume backup` that describe a backup schedule."""

from __future__ import annotations

import argparse

from connection.failure import EXIT_USAGE, CommandFailed
from proto.backup_policy_pb2 import BackupPolicy
from spec.problems import Diagnostics, KeyPath
from spec.volumes.backup_policies import POLICY

# The error message for a cluster that is too old uses this name for the feature.
SCHEDULES_FEATURE_NAME = "schedules of volumes outside Compose files"


def policy_from_options(options: argparse.Namespace, operation: str) -> BackupPolicy:
    """Builds a backup policy with only the fields that the options set."""
    policy = BackupPolicy()
    key_path = KeyPath(Diagnostics())
    retention = dict(rule.strip().partition("=")[::2] for rule in options.keep.split(",")) if options.keep else None
    settings = {"to": options.to, "schedule": options.schedule, "time_zone": options.time_zone, "keep": retention}
    POLICY.read({key: value for key, value in settings.items() if value}, policy, key_path)
    if key_path.findings.problems:
        raise CommandFailed(operation, "; ".join(map(str, key_path.findings.problems)), EXIT_USAGE)
    return policy
