"""Random power cuts, partitions, freezes, restarts and lost leaders while tasks write to volumes with copies.

Not part of CI: FAULTS=200 SEED=1 ./run test -s tests/volumes/trial_faults.py
"""

from __future__ import annotations

import contextlib
import os
import random
import signal
import tarfile
import time
from collections import Counter

import pytest

from tests.volumes import faults
from tests.volumes.site import Record, Site, records, site_with_pools

pytestmark = pytest.mark.lab

APPS = {
    "on-btrfs": {"copies": 2},
    "on-xfs": {"filesystem": "xfs", "pool": "fast"},
    "on-ext4": {"filesystem": "ext4", "copies": 2},
}
LEASE_S = 3
STUCK_S = 120


@contextlib.contextmanager
def power_cut_without_leader(site: Site, host: str):
    """The host may have promised, or live on promises."""
    with faults.no_leader(site):
        time.sleep(LEASE_S + 1)
        site.lab.kill(host)
    yield
    site.lab.start(host)


@contextlib.contextmanager
def cut_from_leader_and_restart(site: Site, host: str):
    """A host that has promised starts again, and must still keep its word."""
    other = site.other(host, site.leader())
    with faults.cut_from_leader(site, host):
        time.sleep(LEASE_S)
        faults.restart(site, other, signal.SIGKILL)
        yield


FAULTS = [
    *[faults.power_cut, faults.partition, faults.cut_from_leader] * 2,
    *[faults.stopped_daemon, faults.stopped_with_containerd, faults.slow_restart, faults.no_leader],
    *[power_cut_without_leader, cut_from_leader_and_restart],
]


def take_lost(site: Site, kept: dict[str, set[Record]]) -> int:
    """Reads and removes what failovers have set aside."""
    lost = {name: each["app"] for name, each in site.volumes().items() if "@lost" in name and not each["removing"]}
    path = site.folder / "lost.tar"
    for name, app in lost.items():
        site.wait(lambda name=name: bool(site.fairway("volume", "export", name, str(path))), f"{name} can be read")
        with tarfile.open(path) as archive:
            kept[app].update(records(archive.extractfile("./log").read().decode()))
        site.fairway("volume", "rm", "--force", name, ok=False)  # else the next round does it
    return len(lost)


def test_one_writer_no_stuck_claim_and_no_lost_volume(tmp_path):
    seed, count = int(os.environ.get("SEED", time.time())), int(os.environ.get("FAULTS", "200"))
    chance, seen, kept = random.Random(seed), Counter(), {app: set() for app in APPS}
    with site_with_pools(tmp_path, 3 << 30) as site:
        for app, options in APPS.items():
            site.writer(app, lease=f"{LEASE_S}s", **options)
        ids = {app: site.volumes()[f"{app}/data.1"]["meta"]["id"] for app in APPS}
        homes, slowest_s = {}, 0.0

        def well(since_s: float) -> bool:
            if any((tmp_path / "witness" / app).stat().st_mtime < max(since_s, time.time() - 0.5) for app in APPS):
                return False
            if any(view["node"]["state"] != "ready" for view in site.json("node", "ls")):
                return False
            homes.update({app: site.home(f"{app}/data.1") for app in APPS})
            seen["failovers"] += take_lost(site, kept)
            return True

        site.wait(lambda: well(0), "all write")
        for number in range(1, count + 1):
            fault = chance.choice(FAULTS)
            app, seconds = chance.choice([*APPS]), chance.uniform(1, LEASE_S + 7)
            host = homes[app] if chance.random() < 0.8 else chance.choice(site.lab.hosts())
            if chance.random() < 0.25:
                site.fairway("volume", "move", f"{app}/data.1", site.other(homes[app]), "--timeout", "1ms", ok=False)
                seen["during a move"] += 1
                time.sleep(chance.uniform(0, 2))
            print(f"{time.strftime('%X')} {number}: {fault.__name__} on {host} for {seconds:.1f} s", flush=True)
            with fault(site, host):
                time.sleep(seconds)
            seen[fault.__name__] += 1
            healed_s = time.time()
            try:
                site.wait(lambda: well(healed_s), "all write again", STUCK_S)  # noqa: B023
                slowest_s = max(slowest_s, time.time() - healed_s)
            except AssertionError:
                print(site.fairway("ps", "-a").stdout, site.volumes())
                raise
            for each in APPS if number % 10 == 0 else ():
                site.witnessed(each)
        site.wait(lambda: all(site.copied(f"{app}/data.1") for app in APPS) and well(0), "all copies are back", STUCK_S)
        for app in APPS:
            acknowledged = {*site.witnessed(app)}
            site.wait(lambda app=app: not kept[app].update(site.stored(app)), f"{app} can be read")
            assert site.volumes()[f"{app}/data.1"]["meta"]["id"] == ids[app]
            assert not acknowledged - kept[app], "records are neither in the volume nor in what was set aside"
            seen["records"] += len(acknowledged)
        print(f"seed {seed}: {dict(seen)}; writing again at most {slowest_s:.1f} s after a fault's end")
