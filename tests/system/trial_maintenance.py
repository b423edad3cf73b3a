"""Long trials of maintenance runs: `./run test tests/system/trial_maintenance.py`."""

from __future__ import annotations

import datetime
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from connection.failure import EXIT_PAUSED
from daemon.operations.maintenance import steps
from lab.cluster import Lab
from proto.maintenance_pb2 import MaintenanceStep
from spec.maintenance.runs import step_text
from tests.system.cluster import APP, ROOT, Cluster
from tests.system.conftest import keep_logs, unique_name
from tests.system.maintained import COUNTING, cordoned, patch_and_reboot_all, tidy, times_run

pytestmark = pytest.mark.lab

# Some steps take milliseconds. This build stands still at the worst moment: it has acted, and not recorded that.
STANDING_STILL = """
import os, pathlib, signal
_ask = MaintenanceController._ask
async def _ask_and_stop(self, run, host):
    try:
        return await _ask(self, run, host)
    finally:
        if pathlib.Path(f"/run/fairway/stop-at-{step_of(host)}").exists():
            pathlib.Path("/run/fairway/stopped").touch()
            os.kill(os.getpid(), signal.SIGSTOP)
MaintenanceController._ask = _ask_and_stop
"""
CUTS = [
    *((step, "another") for step in MaintenanceStep.values()[1:]),
    *((step, "its own") for step in (steps.PREFLIGHT, steps.CORDON, steps.DRAIN)),  # later it does not lead
]


def test_five_hosts_in_three_zones(tmp_path: Path) -> None:
    with Lab.make(unique_name(), 5) as lab:
        cluster = Cluster(lab, tmp_path)
        for host, zone in zip(lab.hosts(), "aabbc", strict=True):
            cluster.fairway("node", "label", host, f"zone={zone}")
        for image in ("static-web", "shop-api"):
            cluster.load_image(image)
        lab.client()
        patch_and_reboot_all(cluster)


@pytest.fixture(scope="module")
def stoppable(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    build = tmp_path_factory.mktemp("build")
    shutil.copytree(ROOT / "daemon", build / "daemon")
    with (build / "daemon/operations/maintenance/controller.py").open("a") as file:
        file.write(STANDING_STILL)
    with Lab.make(unique_name(), 3, build=build) as lab:
        cluster = Cluster(lab, build)
        cluster.load_image("static-web")
        cluster.deploy(APP.format(replicas=3))
        yield cluster
        keep_logs(lab)


@pytest.fixture
def whole(stoppable: Cluster) -> Iterator[Cluster]:
    yield stoppable
    tidy(stoppable)


@pytest.mark.parametrize(("step", "whose"), CUTS, ids=[f"{step_text(step)} of {whose}" for step, whose in CUTS])
def test_the_leader_loses_power(whole: Cluster, step: int, whose: str) -> None:
    leader = whole.leader()
    asked, other = (host for host in whole.lab.hosts() if host != leader)
    target, folder = other if whose == "another" else leader, whole.lab.paths.host_run(leader)
    log = whole.lab.paths.host_state(target) / "init.log"
    reboots = log.read_text().count("was rebooted")
    (folder / f"stop-at-{step}").touch()
    options = ("--hosts", target, "--command", COUNTING, "--reboot", "--check", "echo checked", "--deadline", "3m")
    whole.fairway("maintenance", "run", *options, "--detach", host=asked)
    whole.wait((folder / "stopped").exists, "the leader is at the step")
    whole.lab.kill(leader)
    whole.wait(lambda: whole.leader(asked) != leader, "another host leads")
    whole.lab.start(leader)
    run = whole.json("maintenance", "show", "--follow", host=asked)
    assert (run["state"], times_run(whole, run, target), cordoned(whole, asked)) == ("done", 1, [])
    assert log.read_text().count("was rebooted") == reboots + 1
    assert whole.fairway("maintenance", "logs", host=asked).stdout == f"{target} | checked\n"


def test_a_leader_that_stays_off_pauses_the_run_before_the_reboot(whole: Cluster) -> None:
    leader = whole.leader()
    asked, target = (host for host in whole.lab.hosts() if host != leader)
    action = f"{COUNTING}; until rm /run/go; do sleep 0.1; done"
    run = whole.json("maintenance", "run", "--hosts", target, "--command", action, "--reboot", "--detach")
    whole.wait(lambda: times_run(whole, run, target) == 1, "the action runs")
    before = whole.lab.process_ids(target)
    whole.lab.kill(leader)
    whole.lab.run_in(target, ["touch", "/run/go"])
    whole.wait(lambda: whole.leader(asked) != leader, "another host leads")
    run = whole.json("maintenance", "show", "--follow", host=asked, codes=(EXIT_PAUSED,))
    assert run["message"] == f"{target}: recheck: {leader} is not ready"
    assert whole.lab.process_ids(target) == before and not cordoned(whole, asked)


def test_an_action_that_a_power_cut_interrupts_is_not_repeated(whole: Cluster) -> None:
    run = whole.json("maintenance", "run", "--hosts", "host-2", "--command", f"{COUNTING}; sleep 600", "--detach")
    whole.wait(lambda: times_run(whole, run, "host-2") == 1, "the action runs")
    whole.lab.reboot("host-2")
    run = whole.json("maintenance", "show", "--follow", codes=(EXIT_PAUSED,))
    assert run["message"] == "host-2: action: the host restarted while it ran, so its result is unknown"
    assert times_run(whole, run, "host-2") == 1


def test_a_schedule_reboots_the_host_that_needs_it(whole: Cluster) -> None:
    whole.lab.run_in("host-3", ["touch", "/run/reboot-required"])
    whole.wait(lambda: "reboot needed" in whole.fairway("node", "ls").stdout, "the host says so")
    start = datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=65)
    window = f"{start:%H:%M}-{start + datetime.timedelta(hours=1):%H:%M}"
    (script := whole.folder / "patch.sh").write_text(COUNTING)
    options = ("--window", window, "--script", str(script), "--only-if", "reboot-needed", "--reboot-if-needed")
    whole.fairway("maintenance", "schedule", "set", "soon", *options)
    whole.wait(lambda: "schedule soon" in whole.fairway("maintenance", "ls").stdout, "the window opens", 90)
    run = whole.json("maintenance", "show", "--follow")
    assert [times_run(whole, run, host) for host in whole.lab.hosts()] == [0, 0, 1]
    assert "reboot needed" not in whole.fairway("node", "ls").stdout
