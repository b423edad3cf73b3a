"""Alerts from real logs and control groups."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.system.cluster import Cluster

pytestmark = [pytest.mark.lab, pytest.mark.release]

SERVICES = """
services:
  talk:
    image: static-web:1
    init: true
    command:
      - sh
      - -c
      - >-
        seq 200000; printf '\\033[31mPANIC\\033[0m: no database\\n';
        head -c 20000000 /dev/zero >/big/f; sleep infinity
    tmpfs: [/big]
    x-fairway:
      alerts:
        rules: [{name: panic, log: "^PANIC:"}, {name: large, memory: 15m, for: 0s}, {name: huge, memory: 1g, for: 0s}]
  hungry:
    image: static-web:1
    command: [sh, -c, "echo eating; sleep 2; exec tail /dev/zero"]
    mem_limit: 16m
    restart: "no"
"""


def test_patterns_thresholds_and_oom_kills(cluster: Cluster, deployed: Callable[[str], str]) -> None:
    app = deployed(SERVICES)

    def firing() -> dict[str, list[str]]:
        alerts = cluster.json("alert", "ls", "--app", app)
        return {each["meta"]["name"]: each["log_lines"] for each in alerts if each["state"] == "firing"}

    cluster.wait(lambda: firing().keys() == {"panic", "large", "oom-kill"}, "three alerts fire")
    found = firing()
    assert (found["panic"], found["oom-kill"]) == (["PANIC: no database"], ["eating"])
    assert found["large"][-2:] == ["200000", "PANIC: no database"]
    cluster.fairway("rm", app, "--yes")
    cluster.wait(lambda: not firing(), "they are resolved")
