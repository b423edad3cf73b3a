"""Reads the options of `volume create` and `volume backup` that describe a schedule."""

from __future__ import annotations

import argparse

from cli.failure import EXIT_USAGE, CommandFailed
from proto.backup_policy_pb2 import BackupPolicy
from spec.problems import Diagnostics, KeyPath
from spec.volumes.backups import POLICY

NEEDS_LEVEL = "schedules of volumes outside Compose files"


def asked_policy(options: argparse.Namespace, operation: str) -> BackupPolicy:
    """With only the fields that the options give."""
    policy, at = BackupPolicy(), KeyPath(Diagnostics())
    keep = dict(each.strip().partition("=")[::2] for each in options.keep.split(",")) if options.keep else None
    given = {"to": options.to, "schedule": options.schedule, "time_zone": options.time_zone, "keep": keep}
    POLICY.read({key: value for key, value in given.items() if value}, policy, at)
    if at.findings.problems:
        raise CommandFailed(operation, "; ".join(map(str, at.findings.problems)), EXIT_USAGE)
    return policy
