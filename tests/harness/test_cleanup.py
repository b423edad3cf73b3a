"""An interrupted run removes what it has made, and nothing of another run."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from lab import processes, record
from tests.control_groups import control_groups
from tests.lab.lab_fixtures import wait_until

pytestmark = pytest.mark.lab

UNTIDY = Path(__file__).with_name("untidy.py")
SECONDS_MAX = 180
EVERYTHING = {"folder", "lab", "processes", "groups", "mounts", "loop devices"}


def start_pytest(temporary: Path, test: str, *options: str, **environment: str) -> subprocess.Popen[bytes]:
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    inherited["FAIRWAY_TEST_TIER"] = "full"  # other tiers would deselect the test
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", *options, f"{UNTIDY}::{test}"]
    return subprocess.Popen(
        ["env", "--default-signal", *command],  # a pipeline may ignore SIGINT and SIGHUP
        env={**inherited, "TMPDIR": str(temporary), **environment},
        start_new_session=True,
    )


class Run:
    """A test run that holds a lab, a container, a namespace, mounts and loop devices."""

    def __init__(self, process: subprocess.Popen[bytes], report: Path) -> None:
        self.process = process
        wait_until(lambda: report.exists() or process.poll() is not None, "the run is under way", SECONDS_MAX)
        self.report = json.loads(report.read_text())
        self._processes = [processes.identify_process(each) for each in self.report["processes"]]

    def remains(self) -> set[str]:
        name = Path(self.report["folder"]).name
        found = {
            "folder": Path(self.report["folder"]).exists(),
            "lab": self.report["lab"] in record.names(),
            "processes": any(map(processes.alive, self._processes)),
            "groups": any(map(control_groups, self.report["groups"])),
            "mounts": name in Path("/proc/self/mountinfo").read_text(),
            "loop devices": name in subprocess.check_output(["losetup"], text=True),
        }
        return {kind for kind, there in found.items() if there}

    def wait_until_removed(self) -> None:
        assert self.remains() <= {"loop devices"}
        wait_until(lambda: not self.remains(), "the kernel has released the loop devices")


@contextlib.contextmanager
def running(temporary: Path, *options: str) -> Iterator[Run]:
    report = Path(tempfile.mkdtemp(dir=temporary)) / "report"
    with start_pytest(temporary, "test_hold_resources", *options, REPORT=str(report)) as process:
        try:
            run = Run(process, report)
            assert run.remains() == EVERYTHING
            yield run
        finally:
            process.terminate()


@pytest.fixture(scope="module")
def temporary() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="fw-") as name:
        yield Path(name)


@pytest.fixture(scope="module")
def other_run(temporary: Path) -> Iterator[Run]:
    with running(temporary) as run:
        yield run


@pytest.mark.parametrize(
    ("number", "target", "workers"),
    [
        (signal.SIGKILL, "worker", 1),
        (signal.SIGTERM, "pytest", 0),
        pytest.param(signal.SIGTERM, "pytest", 1, marks=pytest.mark.release),
        pytest.param(signal.SIGINT, "group", 1, marks=pytest.mark.release),
        pytest.param(signal.SIGHUP, "group", 1, marks=pytest.mark.release),
    ],
)
def test_an_interrupted_run_removes_only_its_own(
    temporary: Path, other_run: Run, number: int, target: str, workers: int
) -> None:
    with running(temporary, f"-n{workers}") as run:
        os.kill({"pytest": run.process.pid, "group": -run.process.pid, "worker": run.report["worker"]}[target], number)
        assert run.process.wait(SECONDS_MAX) > 0
        run.wait_until_removed()
    assert other_run.remains() == EVERYTHING


@pytest.mark.release
def test_the_next_run_cleans_up_after_a_killed_one(temporary: Path, other_run: Run) -> None:
    with running(temporary) as run:
        run.process.kill()
        run.process.wait(SECONDS_MAX)
        assert run.remains() == EVERYTHING
        with start_pytest(temporary, "test_nothing") as following:
            assert following.wait(SECONDS_MAX) == 0
        run.wait_until_removed()
    assert other_run.remains() == EVERYTHING
