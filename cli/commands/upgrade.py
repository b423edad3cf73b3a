"""`upgrade`: a maintenance run that installs a package of Fairway."""

from __future__ import annotations

import argparse

from cli.commands.maintenance import read_options, start
from cli.connection import connect
from proto.maintenance_pb2 import StartMaintenanceRequest
from spec.maintenance.runs import UPGRADE


def upgrade(options: argparse.Namespace) -> int:
    request = StartMaintenanceRequest()
    read_options(UPGRADE, options, request.spec)
    cluster = connect(options)
    cluster.tenant = ""  # the package belongs to no tenant, and the daemons may be too old to know any
    return start(cluster, request, options)
