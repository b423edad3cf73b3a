"""Runs maintenance programs on a host: starts their supervisors, and reads what they record. Blocking.

A program is a command, script, patch or reboot. Its supervisor (supervisor.py) is a detached process that reads its
settings from a JSON file, runs the program, and records its start and end in files. These files differ only in their
suffix, and their path without the suffix is called the record.
"""

from __future__ import annotations

import fcntl
import json
import os
import shutil
import subprocess
import sys
import threading
import time
from pathlib import Path

from daemon.node.errors import Kind, Refused
from daemon.node.ids import is_id
from daemon.node.process.systemd import detach_prefix
from daemon.operations.maintenance import installer, supervisor
from daemon.operations.maintenance.supervisor import ENDED, LOCK, OUTPUT, STARTED
from proto.maintenance_pb2 import ProgramStatus, RunProgramRequest
from proto.process import durable

RUNS_KEPT_MAX = 100  # maintenance runs whose records stay on disk; more than the cluster's store retains
START_S_MAX = 8.0
STOP_GRACE_S = 30.0  # from SIGTERM to SIGKILL
READ_BYTES_MAX = 256 << 10
SHELL = "/bin/sh"
# An installed build has its modules in a folder that is not on Python's search path (fairway/launch.py).
_LAUNCH = f"import sys; sys.path.insert(0, sys.argv[1]); from {installer.__name__} import main; sys.exit(main())"
INSTALLER = (sys.executable, "-IBS", "-c", _LAUNCH, str(Path(installer.__file__).parents[3]))


class Programs:
    """Keeps program records on disk. Scripts may hold secrets, so they exist only in `run_folder`, a tmpfs."""

    def __init__(self, state_folder: Path, run_folder: Path) -> None:
        self._records = state_folder / "maintenance"
        self._settings_folder = run_folder / "maintenance"
        self._starting = threading.Lock()

    def run(self, request: RunProgramRequest, host_name: str) -> ProgramStatus:
        """Starts the program unless it was ever started, and returns its status. Raises Refused if it cannot start."""
        record = self._folder(request.run_id) / str(request.number)
        try:
            with self._starting:
                if not record.with_suffix(STARTED).exists():
                    if request.status_only or request.timeout_ms <= 0:
                        return ProgramStatus(state=ProgramStatus.STATE_NOT_STARTED)
                    self._start(record, request, host_name)
                return self._status(record)
        except (OSError, subprocess.SubprocessError) as error:
            raise Refused(f"it cannot be started: {error}", Kind.NOT_POSSIBLE) from error

    def was_started(self, request: RunProgramRequest) -> bool:
        return (self._folder(request.run_id) / f"{request.number}{STARTED}").exists()

    def read_output(self, run_id: str, offset_bytes: int) -> bytes:
        try:
            with (self._folder(run_id) / OUTPUT).open("rb") as file:
                file.seek(min(offset_bytes, os.fstat(file.fileno()).st_size))
                return file.read(READ_BYTES_MAX)
        except FileNotFoundError:
            return b""

    def _folder(self, run_id: str) -> Path:
        if not is_id(run_id):
            raise Refused(f"{run_id!r} is not the id of a run")
        return self._records / run_id

    def _start(self, record: Path, request: RunProgramRequest, host_name: str) -> None:
        start_markers = self._records.glob(f"*/*{STARTED}")
        if any(self._status(path).state == ProgramStatus.STATE_RUNNING for path in start_markers):
            raise Refused("a program of an earlier run is still running", Kind.NOT_POSSIBLE)
        for folder in (self._records, record.parent, self._settings_folder):
            folder.mkdir(mode=0o700, exist_ok=True)
        for old_folder in sorted(self._records.iterdir(), key=lambda path: path.stat().st_mtime)[:-RUNS_KEPT_MAX]:
            if old_folder != record.parent:
                shutil.rmtree(old_folder)
        name = f"{request.run_id}-{request.number}"
        settings_file = self._settings_folder / f"{name}.json"
        script = self._settings_folder / name
        settings = {
            "record": str(record),
            "boot": self._boot_id(),
            "argv": _argv(request, script),
            "timeout_s": request.timeout_ms / 1000,
            "grace_s": STOP_GRACE_S,
            "remove": [str(settings_file), str(script)],
            "environment": {
                "PATH": os.environ.get("PATH", os.defpath),
                "HOME": "/root",
                "LANG": "C.UTF-8",
                "DEBIAN_FRONTEND": "noninteractive",
                "NEEDRESTART_SUSPEND": "1",  # needrestart would restart services, including this program's unit
                "FAIRWAY_HOST": host_name,
                "FAIRWAY_RUN": request.run_name,
            },
        }
        durable.write(settings_file, json.dumps(settings).encode(), 0o600)
        self._supervise(name, settings_file, record)

    def _supervise(self, name: str, settings_file: Path, record: Path) -> None:
        """Launches the supervisor, and returns when it has recorded the start."""
        until_s = time.monotonic() + START_S_MAX
        # Package managers need system calls that fairwayd's unit denies.
        argv = [
            *detach_prefix(f"fairway-maintenance-{name}"),
            sys.executable,
            "-I",
            supervisor.__file__,
            str(settings_file),
        ]
        subprocess.run(argv, stdin=subprocess.DEVNULL, check=True, timeout=START_S_MAX)
        while not record.with_suffix(STARTED).exists():
            if time.monotonic() > until_s:
                raise Refused("it does not start; the host's journal says why", Kind.NOT_POSSIBLE)
            time.sleep(0.01)

    def _status(self, record: Path) -> ProgramStatus:
        """Returns the status of a program that was started."""
        status = ProgramStatus(rebooted=record.with_suffix(STARTED).read_text() != self._boot_id())
        with record.with_suffix(LOCK).open("a") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
                status.state = ProgramStatus.STATE_INTERRUPTED
            except BlockingIOError:
                status.state = ProgramStatus.STATE_RUNNING
        if record.with_suffix(ENDED).exists():
            result = json.loads(record.with_suffix(ENDED).read_text())
            status.state = ProgramStatus.STATE_TIMED_OUT if result["timed_out"] else ProgramStatus.STATE_EXITED
            status.exit_code = result["exit_code"]
        return status

    def _boot_id(self) -> str:
        """Returns the boot id plus the start time of process 1: a containerised host restarts under the same kernel."""
        kernel = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
        return f"{kernel}/{Path('/proc/1/stat').read_text().rpartition(')')[2].split()[19]}"


def _argv(request: RunProgramRequest, script: Path) -> list[str]:
    match request.WhichOneof("program"):
        case "command":
            return [SHELL, "-c", request.command]
        case "patch":
            return list(INSTALLER)
        case "reboot":
            return ["reboot"]
        case "script":  # /run is often mounted noexec, so the script's #! line is interpreted here
            durable.write(script, request.script, 0o600)
            first_line = request.script.partition(b"\n")[0].decode(errors="replace")
            interpreter = first_line[2:].strip().split(maxsplit=1) if first_line.startswith("#!") else []
            return [*(interpreter or [SHELL]), str(script)]
    raise Refused("its fairwayd does not know this kind of action", Kind.NOT_POSSIBLE)
