"""A subscriber that only reads, while the host of its broker is cut off."""

from __future__ import annotations

import contextlib
from collections.abc import Callable

import pytest

from tests.system.cluster import Cluster, run_in_task
from tests.system.terminal import Pipe

pytestmark = pytest.mark.lab

ENDED_SECONDS_MAX = 60
NEWS = """
services:
  broker:
    image: static-web:1
    init: true
    command: [sh, -c, "echo subscribed >/tmp/news; exec nc -ll -p 6379 -e tail -f /tmp/news"]
    expose: ["6379"]
    deploy: {placement: {constraints: [node.hostname == host-3]}}
  sub:
    image: static-web:1
    init: true
    deploy: {placement: {constraints: [node.hostname == host-1]}}
"""


def test_a_subscriber_hears_its_broker_again_or_is_reset(cluster: Cluster, deployed: Callable[[str], str]) -> None:
    app = deployed(NEWS)
    broker = f"{app}/broker"
    (task,) = cluster.tasks(broker)

    def is_refused() -> bool:
        dial = ["timeout", "1", "bash", "-c", f"exec 3<>/dev/tcp/{task['address']}/6379"]
        return cluster.lab.run_in("host-1", dial, check=False).returncode == 1

    def cut_off() -> None:
        cluster.lab.partition(["host-3"])
        cluster.wait(is_refused, "new connections to the broker are refused")

    with contextlib.ExitStack() as stack:
        stack.callback(cluster.make_whole)
        subscriber = Pipe(cluster, "exec", "-i", f"{app}/sub", "nc", "broker", "6379")
        stack.callback(subscriber.close)
        subscriber.expect("subscribed")
        cut_off()
        cluster.make_whole()
        cluster.wait(lambda: not is_refused(), "the broker is back")
        run_in_task(cluster, broker, "sh", "-c", "echo hello >>/tmp/news")
        subscriber.expect("hello")

        cut_off()
        cluster.fairway("scale", f"{broker}=0")
        subscriber.child.wait(ENDED_SECONDS_MAX)
