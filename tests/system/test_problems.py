"""Real faults of the network, a disk and a log show as problems. Variants are in tests/simulated/health/."""

import json
import os
import signal
import sys

import pytest

from tests.system.cluster import Cluster
from tests.system.conftest import make_lab
from tests.system.receivers import SYSLOG_RECEIVER

pytestmark = [pytest.mark.lab, pytest.mark.release(seconds=60)]

BLOCK = (
    "add table inet provider; add chain inet provider in { type filter hook prerouting priority -400; }; "
    "add rule inet provider in udp dport 4789 drop"
)
BASE = {"image": "busybox:1", "init": True, "deploy": {"placement": {"constraints": ["node.hostname == host-1"]}}}
SERVICES = {
    "media": BASE | {"command": ["sh", "-c", "cat /dev/zero >/media/big; sleep 1d"], "volumes": ["/mnt/media:/media"]},
    "flood": BASE
    | {
        "command": ["sh", "-c", "while sleep 5; do yes 'GET /index.html 200' | head -c 3000000; done"],
        "logging": {"options": {"max-size": "100k", "max-file": "2"}},
        "x-fairway": {"alerts": {"rules": [{"name": "panic", "log": "PANIC"}]}},
    },
}
HIGH_MEMORY = {"mem_limit": "64m", "x-fairway": {"alerts": {"rules": [{"name": "high", "memory": "50%", "for": "0s"}]}}}
READS = "dd if=/dev/zero of=/table bs=1M count=50 conv=fsync; cat /table /table /table >/dev/null; echo read; sleep 1d"
HOLDS = "dd if=/dev/zero of=/dev/shm/table bs=1M count=40; sleep 1d"


def problems(cluster):
    return {(each["name"], each["subject"]) for each in cluster.json("why")["problems"]}


def test_a_blocked_tunnel_a_full_data_disk_and_a_flooded_log(tmp_path):
    with make_lab(3) as lab:
        cluster = Cluster(lab, tmp_path)
        cluster.load_image("busybox")
        lab.run_in("host-1", ["sh", "-c", "mount -t tmpfs -o size=4m tmpfs /mnt && mkdir /mnt/media"])
        cluster.fairway("allow", "mount", "/mnt/media")
        cluster.deploy(json.dumps({"name": "shop", "services": SERVICES}))
        lab.run_in("host-3", ["nft", BLOCK])
        for expected in (("logs-lost", "shop/flood"), ("disk-filling", "host-1"), ("path-failing", "host-3")):
            cluster.wait(lambda: expected in problems(cluster), f"{expected} is a problem", 180)  # noqa: B023
        assert "/mnt/media (bind mount)" in cluster.fairway("why", "host-1").stdout
        lab.run_in("host-3", ["nft", "delete table inet provider"])
        cluster.wait(lambda: all(name != "path-failing" for name, _ in problems(cluster)), "the paths work again", 180)


def test_file_cache_is_no_problem_and_a_log_outlives_its_task_until_it_is_sent(tmp_path):
    def deploy(name, **services):
        cluster.deploy(json.dumps({"name": name, "services": {key: BASE | each for key, each in services.items()}}))

    with make_lab(1) as lab:
        cluster = Cluster(lab, tmp_path)
        cluster.load_image("busybox")
        deploy("cache", db=HIGH_MEMORY | {"command": ["sh", "-c", READS]})
        cluster.wait(lambda: "| read" in cluster.fairway("logs", "cache").stdout, "its cache is full")
        logging = {"driver": "syslog", "options": {"syslog-address": "unix:///run/test-of-logging"}}
        web = {"command": ["sh", "-c", "echo last words; sleep 1d"], "logging": logging}
        deploy("shop", hog=HIGH_MEMORY | {"command": ["sh", "-c", HOLDS]}, web=web)
        cluster.fairway("scale", "shop/web=0")
        cluster.wait(lambda: not cluster.json("ps", "-a", "shop/web"), "the cluster has forgotten the task")
        expected = {("high", "shop/hog"), ("logs-unsent", "shop/web")}
        cluster.wait(lambda: expected <= problems(cluster), "both are problems", 90)
        assert ("high", "cache/db") not in problems(cluster)

        with (got := tmp_path / "got").open("w") as file:
            receiver = lab.popen("host-1", [sys.executable, "-c", SYSLOG_RECEIVER], stdout=file, process_group=0)
        try:
            cluster.wait(lambda: "last words" in got.read_text(), "the line arrives", 90)
        finally:
            os.killpg(receiver.pid, signal.SIGKILL)  # nsenter and what it runs
            receiver.wait()
