"""Implements `upgrade`, which installs a Fairway package, host by host, on those that run another build."""

from __future__ import annotations

import argparse
import hashlib

from cli.commands.maintenance import follow, read_options
from cli.connection import connect
from cli.shipping.own_wheel import own_wheel
from cli.shipping.package import OPERATION
from cli.upgrading.install import install
from connection.failure import EXIT_USAGE, CommandFailed
from proto.maintenance_pb2 import MaintenanceSpec
from spec.maintenance.runs import UPGRADE


def upgrade(options: argparse.Namespace) -> int:
    spec = MaintenanceSpec()
    read_options(UPGRADE, options, spec)
    cluster = connect(options)
    if options.package is not None:
        return install(cluster, spec, options, follow)
    if options.sha256 is not None:
        raise CommandFailed(OPERATION, "--sha256 needs a FILE", EXIT_USAGE)
    with own_wheel() as wheel:  # without a FILE, upgrade to a wheel of this client's own version
        options.package = wheel
        options.sha256 = hashlib.sha256(wheel.read_bytes()).hexdigest()
        return install(cluster, spec, options, follow, named=False)
