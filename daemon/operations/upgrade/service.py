"""Inspects and restarts fairwayd for an upgrade.

A restart only stops the daemon. The service manager that runs packaging/start.sh, usually systemd, starts it again.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import select
import signal
import tomllib
from dataclasses import dataclass
from pathlib import Path

import grpc

from daemon.node.config.sections import DEFAULT_PATH, Config, HostConfig
from daemon.node.process.systemd import booted_with_systemd
from daemon.operations.upgrade.package import run
from proto import control_pb2, control_pb2_grpc

STARTED = Path("/run/fairwayd.started")  # start.sh writes /proc/PID/stat, the build and the arguments, one per line
ANSWER_S_MAX = 3.0
KILL_S_MAX = 10.0


@dataclass(frozen=True)
class Process:
    pid: int
    started_ticks: str
    build: Path
    arguments: list[str]

    def alive(self) -> bool:
        try:
            state, started_ticks = _state_and_start(Path(f"/proc/{self.pid}/stat").read_text())
        except OSError:
            return False
        return started_ticks == self.started_ticks and state not in "ZX"


def _state_and_start(stat: str) -> tuple[str, str]:
    """Returns the state and start time: fields 3 and 22 of proc_pid_stat(5)."""
    fields = stat.rpartition(")")[2].split()
    return fields[0], fields[19]


def last_started() -> Process | None:
    """Returns the most recently started daemon process, which may have ended."""
    try:
        stat, build, *arguments = STARTED.read_text().splitlines()
        return Process(int(stat.split()[0]), _state_and_start(stat)[1], Path(build), arguments)
    except (OSError, ValueError, IndexError):
        return None


def restart(process: Process, stop_s_max: float) -> None:
    """Stops the process so that it is restarted. Avoids `systemctl restart`, which waits long for a hung daemon."""
    with contextlib.suppress(ProcessLookupError), os.fdopen(os.pidfd_open(process.pid), "rb", buffering=0) as handle:
        for number, seconds_max in ((signal.SIGTERM, stop_s_max), (signal.SIGKILL, KILL_S_MAX)):
            if process.alive():
                signal.pidfd_send_signal(handle.fileno(), number)
                select.select([handle], [], [], seconds_max)
    if booted_with_systemd():  # systemd does not restart a daemon that has exited because of invalid settings
        run("fairwayd cannot be started", "systemctl", "start", "--no-block", "fairwayd.service")


def socket_of(process: Process) -> Path:
    """Returns the daemon's socket path. Reads only that setting, since the others may belong to another version."""
    parser = argparse.ArgumentParser(add_help=False)
    parser.add_argument("--config", type=Path, default=DEFAULT_PATH)
    try:
        settings = tomllib.loads(parser.parse_known_args(process.arguments)[0].config.read_text())
        return Config(HostConfig(run_folder=Path(settings["host"]["run_folder"]))).socket_path
    except (OSError, ValueError, KeyError, TypeError):
        return Config().socket_path


def status(socket: Path) -> control_pb2.LocalStatusReply | None:
    """Returns the daemon's status, or None if no daemon answers."""
    with grpc.insecure_channel(f"unix:{socket}", [("grpc.use_local_subchannel_pool", 1)]) as channel:
        try:
            return control_pb2_grpc.LocalStub(channel).Status(control_pb2.LocalStatusRequest(), timeout=ANSWER_S_MAX)
        except grpc.RpcError:
            return None
