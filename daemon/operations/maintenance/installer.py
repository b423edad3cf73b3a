"""Installs the updates of this host with apt, while its tasks keep running. This is the action of `--patch`.

It is a program of its own, started by supervisor.py. Its output goes to the log of the maintenance run. Its exit status
is 0, SOURCE_IS_DOWN or a `Failure`. It needs no third-party library, and imports everything first, since an update may
replace Python.
"""

from __future__ import annotations

import enum
import os
import platform
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from daemon.node.host.updates import query_packages, security_sources
from net.processes import replaced_libraries

LOCK_WAIT_S_MAX = 1200  # in total; unattended-upgrades may have much to do
LOCK_POLL_S = 0.5
TRIES_MAX = 5  # attempts of a command that loses the race for a lock
SYSTEMCTL_S_MAX = 120
SOURCE_IS_DOWN = 20  # exit status: the patch succeeded, but a source without security updates was unreachable
LOCKS = ("/var/lib/dpkg/lock-frontend", "/var/lib/dpkg/lock", "/var/lib/apt/lists/lock", "/var/cache/apt/archives/lock")
# Restarting these systemd services disturbs no task and no connection. That is not true of D-Bus, Docker, network
# managers, firewalls and whatever else an operator runs. A new fairwayd replaces its proxy if that has old libraries.
RESTARTABLE_SERVICES = (
    *("ssh", "containerd", "cron", "rsyslog", "chrony"),
    *("systemd-journald", "systemd-timesyncd", "systemd-udevd", "fairwayd"),
)
_ENVIRONMENT = {
    "DEBIAN_FRONTEND": "noninteractive",
    "UCF_FORCE_CONFFOLD": "1",
    "APT_LISTCHANGES_FRONTEND": "none",
    "APT_LISTBUGS_FRONTEND": "none",
}
_APT = (
    *("apt-get", "--quiet", "--yes"),
    "--option=Dpkg::Options::=--force-confold",
    "--option=Dpkg::Use-Pty=false",
    "--option=DPkg::Lock::Timeout=60",
    "--option=Acquire::Retries=3",
    "--option=APT::Keep-Downloaded-Packages=false",
    "--option=APT::Get::AutomaticRemove=false",
)
_KERNEL_PACKAGE = re.compile(r"^(?:Remv|Purg) (linux-[a-z-]+-\d+\.\d+\S*)", re.MULTILINE)


class Failure(enum.IntEnum):
    """Lists the exit statuses of a patch that has failed."""

    NO_APT = 10
    LOCKED = 11
    LISTS = 12
    INSTALLATION = 13
    RESTART = 14


FAILURE_MESSAGES: dict[int, str] = {
    Failure.NO_APT: "it has no apt-get; patch this host with --command",
    Failure.LOCKED: f"another program has held the lock of apt or dpkg for {LOCK_WAIT_S_MAX // 60} min",
    Failure.LISTS: "apt could not fetch all package lists, so security updates may be missing",
    Failure.INSTALLATION: "apt could not install the updates",
    Failure.RESTART: "a service did not restart with its updated libraries",
}


class StillLocked(Exception):
    """Reports that another package manager has not finished in time."""


class PackageManager:
    """Runs apt and dpkg when no other program does. apt itself waits for only some locks, and dpkg for none."""

    def __init__(self) -> None:
        self._lock_wait_left_s = float(LOCK_WAIT_S_MAX)

    def run(self, *argv: str) -> bool:
        """Returns whether the command has succeeded. Raises StillLocked."""
        for _ in range(TRIES_MAX):
            self.wait_for_locks()
            if _run(*argv):
                return True
            if not _held_lock():
                break
        return False

    def wait_for_locks(self) -> None:
        """Returns when no lock is held. Raises StillLocked."""
        if lock := _held_lock():
            _print_line(f"Waiting for the program that holds {lock}.")
        while _held_lock():
            if self._lock_wait_left_s <= 0:
                raise StillLocked
            time.sleep(LOCK_POLL_S)
            self._lock_wait_left_s -= LOCK_POLL_S


def _held_lock() -> str:
    """Returns the path of a lock that another process holds, or an empty string."""
    for path in LOCKS:
        try:
            with Path(path).open("rb") as file:
                os.lockf(file.fileno(), os.F_TEST, 0)
        except FileNotFoundError:
            continue
        except (BlockingIOError, PermissionError):
            return path
    return ""


def patch() -> int:
    """Installs all updates that remove no package, and returns the exit status. Raises StillLocked."""
    if shutil.which("apt-get") is None:
        return Failure.NO_APT
    packages = PackageManager()
    # If these repairs fail, a newer version may still fix the package. Only the upgrade's result counts.
    packages.run("dpkg", "--force-confold", "--configure", "--pending")
    # One source that is down must not keep the updates of the others from being installed.
    status = _fetch_lists(packages)
    packages.run(*_APT, "--no-remove", "--fix-broken", "install")
    _remove_old_kernels(packages)
    # A kernel comes under a new package name. Unlike dist-upgrade, this never removes a package to make way.
    if not packages.run(*_APT, "--no-remove", "--with-new-pkgs", "upgrade", *_pin_fairway_version()):
        return Failure.INSTALLATION
    if not _restart_services():
        return Failure.RESTART
    return status


def _fetch_lists(packages: PackageManager) -> int:
    """Updates the package lists and returns an exit status. A failure is fatal only for a security source."""
    update = (*_APT, "--option=APT::Update::Error-Mode=any", "update")
    if packages.run(*update):
        return 0
    try:
        sources = security_sources()
    except (OSError, subprocess.SubprocessError):
        return Failure.LISTS
    single_source_options = ("--option=Dir::Etc::SourceParts=-", "--option=APT::Get::List-Cleanup=false")
    with tempfile.TemporaryDirectory() as folder:
        for file, text in sources.items():
            (copy := Path(folder, file.name)).write_text(text)
            if not packages.run(*update, *single_source_options, f"--option=Dir::Etc::SourceList={copy}"):
                return Failure.LISTS
    return SOURCE_IS_DOWN if sources else Failure.LISTS


def _pin_fairway_version() -> list[str]:
    """Returns the arguments that keep apt from upgrading Fairway, whose version the cluster decides."""
    fields = "--showformat=${db:Status-Status} ${Version}"
    state, _, version = query_packages("dpkg-query", fields, "--show", "fairway", check=False).partition(" ")
    return [] if state in ("", "not-installed", "config-files") else [f"fairway={version}"]


def _remove_old_kernels(packages: PackageManager) -> None:
    """Frees space in /boot by removing the kernels that apt considers unneeded.

    apt keeps the running kernel, the newest one, and any that was installed by name.
    """
    try:
        unneeded = _KERNEL_PACKAGE.findall(query_packages("apt-get", "--simulate", "autoremove"))
    except subprocess.SubprocessError:
        return  # packages are broken, which the upgrade reports
    if old_kernels := [name for name in unneeded if platform.release() not in name]:
        packages.run(*_APT, "purge", *old_kernels)


def _restart_services() -> bool:
    """Restarts those RESTARTABLE_SERVICES that use replaced libraries, and returns whether all have started."""
    if not Path("/run/systemd/system").is_dir():
        return True
    results = [_run("systemctl", "daemon-reexec")] if replaced_libraries(Path("/proc/1")) else []
    for name in RESTARTABLE_SERVICES:
        argv = ["systemctl", "show", "--value", "--property=MainPID", f"{name}.service"]
        main_pid = subprocess.run(argv, capture_output=True, text=True, timeout=SYSTEMCTL_S_MAX, check=False)
        if replaced_libraries(Path("/proc", main_pid.stdout.strip() or "0")):
            results.append(_run("systemctl", "try-restart", f"{name}.service"))
    return all(results)


def _run(*argv: str) -> bool:
    _print_line("$ " + shlex.join(word for word in argv if not word.startswith("--option=")))
    return subprocess.run(argv, env=os.environ | _ENVIRONMENT, check=False).returncode == 0


def _print_line(line: str) -> None:
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


def main() -> int:
    try:
        return patch()
    except StillLocked:
        return Failure.LOCKED
