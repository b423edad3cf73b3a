"""Real faults of the network, a disk and a log show as problems. Variants are in tests/simulated/health/."""

import json

import pytest

from tests.system.cluster import Cluster
from tests.system.conftest import make_lab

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


def test_a_blocked_tunnel_a_full_data_disk_and_a_flooded_log(tmp_path):
    def problems():
        return {(each["name"], each["subject"]) for each in cluster.json("why")["problems"]}

    with make_lab(3) as lab:
        cluster = Cluster(lab, tmp_path)
        cluster.load_image("busybox")
        lab.run_in("host-1", ["sh", "-c", "mount -t tmpfs -o size=4m tmpfs /mnt && mkdir /mnt/media"])
        cluster.fairway("allow", "mount", "/mnt/media")
        cluster.deploy(json.dumps({"name": "shop", "services": SERVICES}))
        lab.run_in("host-3", ["nft", BLOCK])
        for expected in (("logs-lost", "shop/flood"), ("disk-filling", "host-1"), ("path-failing", "host-3")):
            cluster.wait(lambda: expected in problems(), f"{expected} is a problem", 180)  # noqa: B023
        assert "/mnt/media (bind mount)" in cluster.fairway("why", "host-1").stdout
        lab.run_in("host-3", ["nft", "delete table inet provider"])
        cluster.wait(lambda: all(name != "path-failing" for name, _ in problems()), "the paths work again", 180)
