"""Replicated volumes when they are full, during rolling reboots, and when their host is removed. Not part of CI.

./run test -s tests/volumes/trial_upkeep.py
"""

from __future__ import annotations

import time

import pytest

from tests.volumes.site import site_with_pools

pytestmark = pytest.mark.lab


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with site_with_pools(tmp_path_factory.mktemp("pools")) as made:
        yield made


@pytest.mark.parametrize("filesystem", ["btrfs", "xfs", "ext4"])
def test_a_full_volume_moves_and_gets_its_space_back(site, filesystem):
    options = {"size": "300m", "copies": 1, "interval": "2s", "filesystem": filesystem, "pool": "fast"}
    site.app(filesystem, {"data": {"driver": "image", "x-fairway": options}})
    name = f"{filesystem}/data"
    site.wait(lambda: site.copied(name), "it has a copy")
    before = site.sh(filesystem, "cat /dev/urandom > /data/a; md5sum /data/a")
    for _ in range(2):
        site.fairway("volume", "move", name, site.other(site.home(name)))
        site.wait(lambda: site.ready(f"{filesystem}/s", 1, "host-1"), "it runs again")
    assert site.sh(filesystem, "md5sum /data/a; rm /data/a") == before
    site.wait(lambda: not site.sh(filesystem, "fallocate -l 100M /data/b"), "the space is back")
    site.remove(filesystem)


def test_restarts_and_rolling_reboots_lose_nothing(site):
    site.writer("db")
    for host in site.lab.hosts():
        site.restart(host)
    assert len({each.writer for each in site.witnessed("db")}) == 1
    site.fairway("maintenance", "run", "--reboot", "--detach")
    site.wait(lambda: site.json("maintenance", "ls")[0]["ended_unix_ms"], "all have rebooted", 300)
    site.wait_steady()
    acknowledged = site.witnessed("db")
    assert {*acknowledged} <= {*site.stored("db")}
    volume = site.volumes()["db/data.1"]
    assert volume["claim"]["number"] > 1
    assert (volume["failover"], volume["failure"]) == (None, None)


def test_a_removed_host_gives_up_its_claims(site):
    site.writer("last")
    home = site.home("last/data.1")
    site.lab.kill(home)
    cut_s = time.monotonic()
    site.wait(lambda: "down" in site.fairway("node", "ls", host=site.other(home)).stdout, "it is down")
    site.fairway("node", "rm", "--force", home, host=site.other(home))
    removed_s = time.monotonic()
    site.wait(lambda: site.witnessed("last")[-1].fence > 1, "another host writes")
    took_s = time.monotonic() - removed_s
    print(f"writes again {took_s:.1f} s after the removal, {time.monotonic() - cut_s:.1f} s after the power cut")
