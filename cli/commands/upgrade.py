"""Implements `upgrade`, a maintenance run that installs a Fairway package."""

from __future__ import annotations

import argparse
import hashlib

from cli.commands.maintenance import read_options, start
from cli.connection import connect
from cli.failure import EXIT_USAGE, CommandFailed
from cli.shipping.own_wheel import own_wheel, version_of
from proto.maintenance_pb2 import StartMaintenanceRequest
from spec.maintenance.runs import UPGRADE


def upgrade(options: argparse.Namespace) -> int:
    request = StartMaintenanceRequest()
    read_options(UPGRADE, options, request.spec)
    cluster = connect(options)
    cluster.tenant = ""  # the package belongs to no tenant, and the daemons may predate tenants
    if options.package is not None:
        return start(cluster, request, options)
    if options.sha256 is not None:
        raise CommandFailed("upgrade Fairway", "--sha256 needs a FILE", EXIT_USAGE)
    with own_wheel() as wheel:
        options.package, options.sha256 = wheel, hashlib.sha256(wheel.read_bytes()).hexdigest()
        options.own_version = version_of(wheel)
        return start(cluster, request, options)
