"""What the cluster says while a host's link is slow: a copy that lags, and an image that is on its way."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path

import pytest

from lab import images
from lab.cluster import Lab
from tests.system.cluster import Cluster, run_in_task
from tests.system.conftest import unique_name

pytestmark = pytest.mark.lab

COPIED = """
name: copied
services:
  db: {image: "static-web:1", init: true, command: [sleep, 1d], volumes: ["data:/data"]}
volumes:
  data: {driver: image, x-fairway: {size: 300m, copies: 1, interval: 4s}}
"""
LARGE = """
name: large
services:
  api: {image: "shop-api:1", entrypoint: [sleep, 1d], deploy: {placement: {constraints: ["node.hostname == host-2"]}}}
"""


@contextlib.contextmanager
def slow(lab: Lab, host: str, rate: str) -> Iterator[None]:
    lab.run_in(host, f"tc qdisc add dev eth0 root tbf rate {rate} burst 32k latency 50ms".split())
    yield
    lab.run_in(host, ["tc", "qdisc", "del", "dev", "eth0", "root"])


def test_a_lagging_copy_and_a_slow_fetch_are_named(tmp_path: Path) -> None:
    with Lab.make(unique_name(), 2) as lab:
        cluster = Cluster(lab, tmp_path)
        cluster.load_image("static-web")

        def says(words: str, *command: str) -> bool:
            return words in cluster.fairway(*command, ok=False).stdout

        assert "fewer than three voters" in cluster.deploy(COPIED).stderr
        cluster.wait(lambda: says("behind", "volume", "why", "copied/data"), "the copy is complete")
        with slow(lab, cluster.node_names()[cluster.json("volume", "ls")[0]["node_id"]], "4mbit"):
            run_in_task(cluster, "copied/db", "dd", "if=/dev/urandom", "of=/data/a", "bs=1M", "count=60", "conv=fsync")
            cluster.wait(lambda: says("lags", "volume", "ls") and says("lags", "doctor"), "the lag is named")
        cluster.wait(lambda: not says("lags", "volume", "ls"), "the copy has caught up")

        with slow(lab, "host-1", "20mbit"):
            cluster.fairway("image", "load", str(images.build("shop-api")))
            (tmp_path / "large.yaml").write_text(LARGE)
            cluster.fairway("deploy", "-d", str(tmp_path / "large.yaml"))
            cluster.wait(lambda: says("fetching image shop-api:1: ", "why", "large/api.1"), "the step is named")
