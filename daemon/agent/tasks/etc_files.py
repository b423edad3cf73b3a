"""Writes the small files that a task finds in /etc: resolv.conf, hosts, hostname."""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from daemon.node.config.sections import HostConfig
from runtime.model import BindMount

NAMES = ("resolv.conf", "hosts", "hostname")
_FIXED_HOSTS = (
    "127.0.0.1\tlocalhost",
    "::1\tlocalhost ip6-localhost ip6-loopback",
    "fe00::0\tip6-localnet",
    "ff00::0\tip6-mcastprefix",
    "ff02::1\tip6-allnodes",
    "ff02::2\tip6-allrouters",
)


@dataclass(frozen=True)
class TaskFolders:
    """Names the two folders that hold a subfolder for each task id."""

    notes: Path  # in memory: marker files of the task; an earlier version kept the /etc files there too
    files: Path  # on disk: root in a container can grow these files without limit, and memory is shared

    @classmethod
    def of(cls, host: HostConfig) -> TaskFolders:
        return cls(host.run_folder / "tasks", host.state_folder / "task-files")

    def remove(self, task_id: str) -> None:
        """Removes the task's subfolders. Safe to repeat."""
        remove(self.notes / task_id)
        remove(self.files / task_id)

    def found(self, task_id: str) -> Path:
        """Returns the folder that holds the task's files."""
        path = self.files / task_id
        return path if path.is_dir() else self.notes / task_id


def hosts_file(names: str, address: str, extra: Sequence[tuple[str, str]] = ()) -> str:
    """Returns /etc/hosts in Docker's order: fixed names, the (name, address) pairs of `extra`, the task's `names`."""
    lines = [*_FIXED_HOSTS, *(f"{target}\t{name}" for name, target in extra), f"{address}\t{names}"]
    return "\n".join(lines) + "\n"


def write(
    folder: Path,
    resolv_conf: str,
    hostname: str,
    address: str,
    extra_hosts: Sequence[tuple[str, str]] = (),
    domainname: str = "",
) -> tuple[BindMount, ...]:
    """Writes the files below `folder` and returns the mounts for them. Raises OSError."""
    full_name = f"{hostname}.{domainname}" if domainname else hostname
    names = " ".join(dict.fromkeys([full_name, full_name.partition(".")[0], hostname]))
    folder.mkdir(parents=True, exist_ok=True)
    contents = (resolv_conf, hosts_file(names, address, extra_hosts), hostname + "\n")
    mounts = []
    for name, content in zip(NAMES, contents, strict=True):
        path = folder / name
        path.write_text(content)
        path.chmod(0o644)
        mounts.append(BindMount(path, f"/etc/{name}"))
    return tuple(mounts)


def remove(folder: Path) -> None:
    """Removes what `write` made; safe to repeat."""
    shutil.rmtree(folder, ignore_errors=True)
