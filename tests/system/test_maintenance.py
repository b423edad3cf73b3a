"""Maintenance runs on real hosts. trial_maintenance.py has the long ones."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from cli.failure import EXIT_PAUSED
from tests.system.cluster import Cluster
from tests.system.maintained import COUNTING, cordoned, patch_and_reboot_all, tidy, times_run

pytestmark = pytest.mark.lab


@pytest.fixture(autouse=True)
def _tidy(cluster: Cluster) -> Iterator[None]:
    cluster.settle()
    yield
    tidy(cluster)
    cluster.remove("kept")


def test_all_hosts_are_patched_and_rebooted_without_a_failed_request(cluster: Cluster) -> None:
    patch_and_reboot_all(cluster)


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


def test_a_schedule_is_replaced_and_its_script_is_never_in_the_clear(cluster: Cluster) -> None:
    script = cluster.folder / "secret.sh"
    script.write_text("echo hunter2-of-the-script\n")
    for window in ("last Sunday 02:00-05:00", "second Tuesday 02:00-05:00"):
        options = ("--window", window, "--script", str(script), "--only-if", "reboot-needed")
        cluster.fairway("maintenance", "schedule", "set", "monthly", *options)
    (schedule,) = cluster.json("maintenance", "schedule", "ls")
    cluster.fairway("maintenance", "schedule", "rm", "monthly")
    assert (schedule["windows"], schedule["sealed_script"]) == ([window], "")
    assert cluster.lab.run_in("host-1", ["grep", "-r", "hunter2-of", "/var/lib/fairway/raft"], check=False).returncode
