"""A lab of one host with a second disk, and what an administrator does there with a shell."""

from __future__ import annotations

import contextlib
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from lab import disk
from lab.host import FAIRWAYD_CONFIG
from tests.system.cluster import Cluster
from tests.system.conftest import keep_logs, make_lab

HOST = "host-1"
DISK_BYTES = 4 << 30
STATE = "/var/lib/fairway"
VOLUMES = f"{STATE}/volumes"


class DiskLab(Cluster):
    @property
    def new_disk(self) -> Path:
        return self.folder.with_name("new-disk")

    def shell(self, script: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        return self.lab.run_in(HOST, ["sh", "-ec", script], check=check)

    def set_folder(self, table: str, key: str, folder: Path | str) -> None:
        self.shell(f"grep -qx '\\[{table}]' {FAIRWAYD_CONFIG} || echo '[{table}]' >>{FAIRWAYD_CONFIG}")
        self.shell(f"sed -i '/^{key} =/d; /^\\[{table}]$/a {key} = \"{folder}\"' {FAIRWAYD_CONFIG}")

    @contextlib.contextmanager
    def daemon_stopped(self, number: signal.Signals = signal.SIGTERM) -> Iterator[None]:
        """As between `systemctl stop` and `start`. The daemon's lock keeps the lab from starting the next one."""
        command = ["flock", "/run/fairway/fairwayd.lock", "sh", "-c", "echo; read -r _"]
        with self.lab.popen(HOST, command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
            self.wait(lambda: self._awaits_lock(), "the lock is asked for")
            self.lab.restart_daemon(HOST, number=number)
            holder.stdout.readline()
            yield
        if self.lab.is_on(HOST):
            self.wait(lambda: bool(self.local_status(HOST)), "fairwayd is back")

    def _awaits_lock(self) -> bool:
        inode = (self.lab.paths.host_run(HOST) / "fairwayd.lock").stat().st_ino
        return any("->" in line and f":{inode} " in line for line in Path("/proc/locks").read_text().splitlines())

    def doctor(self) -> str:
        return self.fairway("doctor", ok=False).stdout

    def task_id(self, service: str) -> str:
        """Of the one task that is ready."""
        return next(
            task["meta"]["id"]
            for task in self.tasks(service)
            if task["status"]["ready"] and task["desired"] == "running"
        )

    def wait_replaced(self, service: str, task_id: str) -> None:
        self.wait(lambda: self.task_id(service) != task_id, f"{service} has another task")


@contextlib.contextmanager
def disk_lab(folder: Path, **options: Any) -> Iterator[DiskLab]:
    (folder / "project").mkdir()
    disk.make(folder / "new-disk", DISK_BYTES)
    try:
        with make_lab(1, **options) as lab:
            try:
                yield DiskLab(lab, folder / "project")
            finally:
                keep_logs(lab)
    finally:
        disk.unmount(folder / "new-disk")
        (folder / "new-disk.img").unlink()
