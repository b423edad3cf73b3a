"""The simulated operating system behaves like the real one: what a host says of itself, and maintenance programs."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from daemon.node.config.sections import Config, HostConfig, ResourcesConfig
from daemon.node.host.disk_space import used_and_total_bytes
from daemon.node.host.listeners import HostListeners
from daemon.node.host.system import System
from daemon.node.ids import new_id
from daemon.operations.maintenance.programs import Programs
from proto.maintenance_pb2 import ProgramStatus, RunProgramRequest
from tests.simulated.contracts.signatures import assert_same_signatures
from tests.simulated.world.host import Host
from tests.simulated.world.kernel.programs import SimulatedPrograms
from tests.simulated.world.kernel.system import SimulatedSystem
from tests.simulated.world.links import Links
from tests.simulated.world.simulation import simulated

RUN = new_id()


@pytest.fixture
def host(tmp_path: Path) -> Iterator[Host]:
    with simulated(1) as simulation:
        made = Host(simulation, Links(simulation), 1, tmp_path)
        made.config.host.state_folder.mkdir(parents=True, exist_ok=True)
        made.config.host.run_folder.mkdir(exist_ok=True)
        yield made


def test_the_fakes_have_the_real_signatures(host: Host) -> None:
    assert_same_signatures(SimulatedSystem, System)
    assert_same_signatures(type(host.kernel.system.listeners()), HostListeners)


@pytest.mark.parametrize("kind", ["fake", pytest.param("real", marks=pytest.mark.root)])
def test_a_host_describes_itself_within_its_configuration(
    kind: str, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    resources = ResourcesConfig(cpu_millis=3000, cpu_percent=200)
    if kind == "fake":
        host = request.getfixturevalue("host")
        host.config, system = replace(host.config, resources=resources), host.kernel.system
    else:
        system = System(Config(host=HostConfig(state_folder=tmp_path), resources=resources))
    description = system.describe()
    filled = {field.name for field, _ in description.ListFields()} - {"runtimes", "addresses", "permissions"}
    assert filled == {
        *("hostname", "operating_system", "kernel", "architecture", "fairway_version", "feature_level"),
        *("cpu_millis", "memory_bytes", "cgroup_version", "lacks"),
        *("machine_cpu_millis", "machine_memory_bytes", "build_features"),
    }
    assert (description.hostname, description.cpu_millis) == (system.hostname(), 6000)
    usage, readings = system.usage(), system.pressure()
    assert description.machine_memory_bytes == usage.memory_bytes
    assert usage.disks[0].what == "state" and 0 < usage.disks[0].free_bytes <= usage.disks[0].size_bytes
    assert description.memory_bytes <= usage.memory_bytes and 0 < usage.memory_available_bytes <= usage.memory_bytes
    assert 0 < readings.memory_available <= 1 and not readings.file_systems
    counters = system.counters()
    assert counters.cores >= 1 and 0 <= counters.busy_s <= sum(counters.cpu_s.values()) and "idle" in counters.cpu_s
    assert counters.memory_bytes == usage.memory_bytes and 0 < counters.memory_available_bytes <= usage.memory_bytes
    assert system.disks()[0].size_bytes == usage.disks[0].size_bytes and not system.usage(disks=False).disks
    assert "lo" not in counters.interfaces
    used, whole = used_and_total_bytes(system.statvfs(tmp_path))
    assert 0 < used < whole and system.write_error(tmp_path) == ""


class Runner:
    """Uses a new `Programs` for each request, as after a restart of fairwayd."""

    def __init__(self, programs: Callable[[], Programs], sleep: Callable[[float], None]) -> None:
        self.programs, self._sleep = programs, sleep

    def ask(self, **fields: Any) -> ProgramStatus:
        return self.programs().run(RunProgramRequest(**{"run_id": RUN, "timeout_ms": 60_000} | fields), "web-1")

    def finish(self, **fields: Any) -> ProgramStatus:
        while (status := self.ask(**fields)).state == ProgramStatus.STATE_RUNNING:  # its own timeout bounds this
            self._sleep(0.02)
        return status


@pytest.fixture(params=["fake", "real"])
def runner(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Runner:
    if request.param == "fake":
        host = request.getfixturevalue("host")
        return Runner(lambda: SimulatedPrograms(host), host.simulation.sleep)
    monkeypatch.delenv("INVOCATION_ID", raising=False)
    (tmp_path / "run").mkdir()
    return Runner(lambda: Programs(tmp_path, tmp_path / "run"), time.sleep)


@pytest.mark.parametrize(
    ("program", "code", "output"),
    [
        ({"command": "echo $FAIRWAY_HOST; sleep 0.01; exit 3; echo never"}, 3, b"web-1\n"),
        ({"command": "no-such-program"}, 127, b"/bin/sh: 1: no-such-program: not found\n"),
        ({"script": b"false\necho two\n"}, 0, b"two\n"),
        ({"script": b"#!/bin/sh -e\necho one\nfalse\necho two\n"}, 1, b"one\n"),
    ],
)
def test_a_program_runs_once(runner: Runner, program: dict[str, Any], code: int, output: bytes) -> None:
    assert runner.ask(status_only=True, **program).state == ProgramStatus.STATE_NOT_STARTED
    expected = ProgramStatus(state=ProgramStatus.STATE_EXITED, exit_code=code)
    assert runner.finish(**program) == runner.ask(**program) == expected
    assert runner.programs().read_output(RUN, 0) == output


def test_a_program_is_terminated_at_its_deadline(runner: Runner) -> None:
    status = runner.finish(command="sleep 600", timeout_ms=200)
    assert status == ProgramStatus(state=ProgramStatus.STATE_TIMED_OUT, exit_code=-15)
