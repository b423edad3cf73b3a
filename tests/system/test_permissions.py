"""Permissions that a service needs without naming them, from the deploy to its host."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.system.cluster import Cluster, run_in_task

pytestmark = pytest.mark.lab

SIDECAR = """
name: joining
services:
  main: {image: "static-web:1", command: sleep 100000, ipc: host, stop_grace_period: 0s}
  side: {image: "static-web:1", command: sleep 100000, ipc: "service:main", stop_grace_period: 0s}
"""
LOGGING = """
services:
  web:
    image: static-web:1
    command: [sh, -c, "echo one; exec sleep 100000"]
    stop_grace_period: 0s
    deploy: {placement: {constraints: [node.hostname==host-1]}}
    logging: {driver: syslog, options: {syslog-address: "RECEIVER"}}
"""


def test_a_sidecar_needs_the_permission_of_the_service_that_it_joins(cluster: Cluster) -> None:
    try:
        cluster.fairway("allow", "host-ipc", "joining/main")
        assert "fairway allow host-ipc joining/side" in cluster.deploy(SIDECAR, ok=False).stderr
        cluster.fairway("allow", "host-ipc", "joining/side")
        cluster.deploy(SIDECAR)
        seen = {run_in_task(cluster, f"joining/{name}", "readlink", "/proc/self/ns/ipc") for name in ("main", "side")}
        assert len(seen) == 1
        assert "the cluster key" in cluster.fairway("allow", "mount", "/var/lib", "--app", "joining").stderr
    finally:
        cluster.let_go("joining")
        cluster.fairway("allow", "rm", "host-ipc", "joining", ok=False)
        cluster.fairway("allow", "rm", "mount", "/var/lib", "--app", "joining", ok=False)


def test_under_the_limit_a_host_sends_no_logs_to_itself(cluster: Cluster, deployed: Callable[[str], str]) -> None:
    receiver = f"udp://{cluster.lab.address('host-1')}:5140"
    app = deployed(LOGGING.replace("RECEIVER", receiver))
    cluster.fairway("allow", "limit", "log-receiver", "--app", app)
    try:
        cluster.fairway("restart", f"{app}/web")

        def says_why() -> bool:
            logs = cluster.fairway("logs", f"{app}/web")
            return f"fairway allow log-receiver {receiver}" in logs.stdout + logs.stderr

        cluster.wait(says_why, "the task's log says why nothing is sent")
    finally:
        cluster.fairway("allow", "rm", "limit", "log-receiver", "--app", app)
