"""Runs a command of the CLI in the background."""

from __future__ import annotations

import os
import subprocess
import sys

from tests.system.cluster import Cluster


def start(cluster: Cluster, *arguments: str) -> subprocess.Popen[bytes]:
    environment = os.environ | {"FAIRWAY_SOCKET": str(cluster.lab.socket("host-1"))}
    command = [sys.executable, "-m", "cli.main", *arguments]
    return subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
