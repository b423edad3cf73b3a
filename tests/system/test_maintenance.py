"""Maintenance runs on real hosts. trial_maintenance.py has the long ones."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from connection.failure import EXIT_PAUSED
from tests.system.cluster import Cluster, steady_load
from tests.system.maintained import COUNTING, cordoned, tidy, times_run

pytestmark = pytest.mark.lab


@pytest.fixture(autouse=True)
def _tidy(cluster: Cluster) -> Iterator[None]:
    cluster.settle()
    yield
    tidy(cluster)


def test_a_host_is_patched_and_rebooted_without_a_failed_request(site: Cluster) -> None:
    script = site.folder / "patch.sh"
    script.write_text(f"#!/bin/sh -e\n{COUNTING}\necho patched $FAIRWAY_HOST\n")
    site.lab.run_in("host-2", ["touch", "/run/old-boot"])
    options = ("--hosts", "host-2", "--script", str(script), "--reboot", "--check", "test ! -e /run/old-boot")
    site.lab.client(via=["host-1", "host-3"])
    try:
        with steady_load(site, f"http://{site.vip('web')}:8000/") as finish:
            said = site.fairway("maintenance", "run", *options, "--deadline", "2m").stdout
            result = finish()
    finally:
        site.lab.client()
    assert result["ok"] > 100 and not result["failed"], result["reasons"]
    assert "host-2 | patched host-2" in said.splitlines()
    assert times_run(site, site.json("maintenance", "show"), "host-2") == 1
    assert not cordoned(site)


def test_an_action_outlives_the_daemon_and_a_failed_check_pauses_the_run(cluster: Cluster) -> None:
    action = f"{COUNTING}; until rm /run/go 2>/dev/null; do sleep 0.1; done"
    options = ("--hosts", "host-2", "--command", action, "--check", "rm /run/well", "--deadline", "2m")
    run = cluster.json("maintenance", "run", *options, "--detach")
    cluster.wait(lambda: times_run(cluster, run, "host-2") == 1, "the action runs")
    assert f"maintenance {run['meta']['name']}" in cluster.refused("node", "activate", "host-2")
    cluster.restart("host-2")
    cluster.lab.run_in("host-2", ["touch", "/run/go"])
    said = cluster.fairway("maintenance", "show", "--follow", ok=False)
    assert said.returncode == EXIT_PAUSED and "host-2: check: it exited with status 1" in said.stdout, said
    assert "host-2 | rm: cannot remove" in said.stdout and not cordoned(cluster)
    cluster.lab.run_in("host-2", ["touch", "/run/well"])
    assert cluster.json("maintenance", "resume")["state"] == "done"
    assert times_run(cluster, run, "host-2") == 1
