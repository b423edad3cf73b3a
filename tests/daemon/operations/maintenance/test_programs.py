"""Programs of maintenance as real processes, and what a host says it needs."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Any

import pytest

from daemon.node.errors import Refused
from daemon.node.host.updates import reboot_needs, security_packages
from daemon.node.ids import id_of
from daemon.operations.maintenance.programs import Programs
from daemon.operations.maintenance.supervisor import OUTPUT_BYTES_MAX
from proto.maintenance_pb2 import ProgramStatus, RunProgramRequest

RUN = id_of("run")


@pytest.fixture(autouse=True)
def _without_systemd(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("INVOCATION_ID", raising=False)


def programs(folder: Path) -> Programs:
    """A new one each time, as after a restart of fairwayd."""
    (folder / "run").mkdir(exist_ok=True)
    return Programs(folder, folder / "run")


def ask(folder: Path, **fields: Any) -> ProgramStatus:
    return programs(folder).run(RunProgramRequest(**{"run_id": RUN, "timeout_ms": 60_000} | fields), "web-1")


def end_of(folder: Path, **fields: Any) -> ProgramStatus:
    while (status := ask(folder, **fields)).state == ProgramStatus.STATE_RUNNING:  # its own timeout bounds this
        time.sleep(0.02)
    return status


@pytest.mark.parametrize(
    ("program", "code", "output"),
    [
        ({"command": "echo $FAIRWAY_HOST; echo oh >&2; cat; exit 3"}, 3, b"web-1\noh\n"),
        ({"script": b"#!/bin/sh -e\necho one\nfalse\necho two\n"}, 1, b"one\n"),
        ({"script": b"echo plain"}, 0, b"plain\n"),
        ({"script": b"#!/no/shell\n"}, 127, b"/no/shell: No such file or directory\n"),
    ],
)
def test_a_program_runs_once(tmp_path: Path, program: dict[str, Any], code: int, output: bytes) -> None:
    expected = ProgramStatus(state=ProgramStatus.STATE_EXITED, exit_code=code)
    assert ask(tmp_path, status_only=True, **program).state == ProgramStatus.STATE_NOT_STARTED
    assert end_of(tmp_path, **program) == ask(tmp_path, **program) == expected
    assert programs(tmp_path).read_output(RUN, 0) == output
    assert not list((tmp_path / "run/maintenance").iterdir())


def test_needrestart_is_suspended_for_a_program(tmp_path: Path) -> None:
    end_of(tmp_path, command="echo $NEEDRESTART_SUSPEND")
    assert programs(tmp_path).read_output(RUN, 0) == b"1\n"


def test_a_program_whose_end_nobody_saw_is_not_started_again(tmp_path: Path) -> None:
    command = f"echo ran >>{tmp_path}/count; kill -9 $PPID"
    assert end_of(tmp_path, command=command).state == ProgramStatus.STATE_INTERRUPTED
    assert ask(tmp_path, command=command).state == ProgramStatus.STATE_INTERRUPTED
    assert (tmp_path / "count").read_text() == "ran\n"


def test_a_program_is_stopped_at_the_deadline(tmp_path: Path) -> None:
    assert end_of(tmp_path, command="sleep 100", timeout_ms=50).state == ProgramStatus.STATE_TIMED_OUT


@pytest.mark.parametrize(
    "start", ["sh -c '%s'", "setsid sh -c '%s'", "(setsid sh -c '%s' >/dev/null 2>&1 &); sleep 60"]
)
def test_nothing_is_left_of_a_program_after_the_deadline(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, start: str
) -> None:
    monkeypatch.setattr("daemon.operations.maintenance.programs.STOP_GRACE_S", 0.3, raising=False)
    stubborn = f'trap "echo >{tmp_path}/term" TERM; echo $$ >{tmp_path}/pid; for i in $(seq 100); do sleep 0.1; done'
    status = end_of(tmp_path, command=f"{start % stubborn}; echo after", timeout_ms=1500)
    assert status.state == ProgramStatus.STATE_TIMED_OUT
    assert not Path("/proc", (tmp_path / "pid").read_text().strip()).exists()
    assert (tmp_path / "term").exists()


def test_a_background_program_outlives_its_step(tmp_path: Path) -> None:
    waits = f"for i in $(seq 500); do test -e {tmp_path}/go && break; sleep 0.02; done"
    command = f"({waits}; echo still here; head -c 1000000 /dev/zero; echo last) & echo started"
    assert end_of(tmp_path, command=command).state == ProgramStatus.STATE_EXITED
    assert end_of(tmp_path, run_id=id_of("other"), command="true").state == ProgramStatus.STATE_EXITED
    (tmp_path / "go").touch()
    until_s = time.monotonic() + 20
    while programs(tmp_path).read_output(RUN, len("started\nstill here\n") + 1_000_000) != b"last\n":
        assert time.monotonic() < until_s, "its output does not arrive"
        time.sleep(0.02)


def test_a_host_runs_one_program_at_a_time(tmp_path: Path) -> None:
    ask(tmp_path, command=f"until test -e {tmp_path}/go; do sleep 0.02; done")
    with pytest.raises(Refused, match="still running"):
        ask(tmp_path, run_id=id_of("other"), command="true")
    (tmp_path / "go").touch()
    assert end_of(tmp_path).state == ProgramStatus.STATE_EXITED


def test_of_too_much_output_the_end_is_kept(tmp_path: Path) -> None:
    end_of(tmp_path, command=f"head -c {2 * OUTPUT_BYTES_MAX} /dev/zero; echo last")
    assert programs(tmp_path).read_output(RUN, OUTPUT_BYTES_MAX).endswith(b"last\n")


def test_the_id_of_a_run_is_no_path(tmp_path: Path) -> None:
    with pytest.raises(Refused):
        programs(tmp_path).read_output("../run", 0)


@pytest.mark.parametrize(
    ("running", "installed", "needed"),
    [
        ("6.1.0-9-amd64", "6.1.0-28-amd64", True),
        ("6.1.0-28-amd64", "6.1.0-9-amd64", False),
        ("6.1.0-28-amd64", "6.1.0-28-amd64", False),
        ("6.1.0-28-amd64", "6.12.38+deb13-amd64", True),
        ("6.12.74+deb13-amd64", "6.12.74+deb13+1-amd64", True),
        ("6.12.74+deb13+1-amd64", "6.12.74+deb13-amd64", False),
        ("6.1.0-9-cloud-amd64", "6.1.0-28-rt-amd64", False),
        ("6.8.0-45-generic", "6.8.0-101-generic", True),
    ],
)
def test_a_newer_kernel_needs_a_reboot(tmp_path: Path, running: str, installed: str, needed: bool) -> None:
    (tmp_path / "boot").mkdir()
    (tmp_path / f"boot/vmlinuz-{installed}").touch()
    assert bool(reboot_needs(running, tmp_path).newer_kernel) == needed


def test_replaced_libraries_of_the_host_need_a_reboot(tmp_path: Path) -> None:
    for pid, root, path in ((1, "", "/usr/lib/libssl.so.3"), (2, "proc", "/lib/libc.so"), (3, "", "/tmp/jit.so")):
        (process := tmp_path / f"proc/{pid}").mkdir(parents=True)
        (process / "root").symlink_to(tmp_path / root)
        (process / "maps").write_text(f"7f00-7f10 r-xp 00000000 fe:00 42    {path} (deleted)\n")
    assert reboot_needs("6.1", tmp_path).reasons == ["programs use old versions of libssl.so.3"]


def test_security_updates_are_told_from_others() -> None:
    listing = (
        "Listing...\n"
        "libssl3/stable,stable-security 3.0.2 amd64 [upgradable from: 3.0.1]\n"
        "debian-security-support/stable 2 all [upgradable from: 1]\n"
        "linux-image-generic/noble-updates,noble-security 6.8.0 amd64 [upgradable from: 6.7.0]\n"
    )
    assert security_packages(listing) == ["libssl3", "linux-image-generic"]
