"""Manages the builds of Fairway on this host, and the link that selects which one runs.

packaging/start.sh starts the build that the symlink `current` points to, or that of the symlink `trial` while an
upgrade holds the lock. So whatever ends an upgrade before its last step, a power cut included, leaves a host that
starts its previous build.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import shutil
import time
from collections.abc import Collection, Iterator
from pathlib import Path

from proto.process import durable

FOLDER = Path("/var/lib/fairway-versions")
LOCK_S_MAX = 2.0  # a process that only tests the lock holds it briefly
_LOCK_POLL_S = 0.02


def version_of(build: Path) -> str:
    """Returns the version in the name of a build's folder, or "" for the folder that install.sh creates."""
    return build.name.rpartition("-")[0]


class NotUpgraded(Exception):
    """Signals a failed upgrade, with a message for the operator."""


class Versions:
    def __init__(self, folder: Path = FOLDER) -> None:
        self.folder = folder
        self._current = folder / "current"
        self._trial = folder / "trial"
        self._lock = folder / "lock"
        self.work_folder = folder.with_name("fairway-build")  # where a wheel becomes a Debian package

    def current(self) -> Path | None:
        return self._current.resolve() if self._current.exists() else None

    def on_trial(self) -> bool:
        """Returns whether an upgrade is trying a build, or rolling back from one."""
        try:
            with self._lock.open() as lock:
                fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return self._trial.is_symlink()
        except OSError:
            return False
        return False

    @contextlib.contextmanager
    def locked(self) -> Iterator[None]:
        """Holds the upgrade lock. Raises NotUpgraded while another upgrade runs."""
        self.folder.mkdir(exist_ok=True)
        deadline_s = time.monotonic() + LOCK_S_MAX
        with os.fdopen(os.open(self._lock, os.O_RDWR | os.O_CREAT, 0o600)) as lock:
            while True:
                try:
                    fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    break
                except BlockingIOError:
                    if time.monotonic() > deadline_s:
                        raise NotUpgraded("another upgrade is running on this host; wait for its end") from None
                    time.sleep(_LOCK_POLL_S)
            self._trial.unlink(missing_ok=True)
            try:
                yield
            finally:
                self._trial.unlink(missing_ok=True)

    def remove_leftovers(self) -> None:
        """Frees the space that an interrupted upgrade has taken. Call it while holding the lock."""
        for folder in (self.work_folder, *self.folder.glob(".*")):
            shutil.rmtree(folder, ignore_errors=True)

    def remove_built_package(self) -> None:
        """Removes the package that packaging/on_host.sh has kept for another attempt."""
        for package in self.folder.glob("built-*"):
            package.unlink(missing_ok=True)

    def try_out(self, build: Path) -> None:
        """Makes the next fairwayd start with this build."""
        self._trial.unlink(missing_ok=True)
        self._trial.symlink_to(build)

    def accept(self) -> None:
        """Makes the trial build the current one, durably."""
        durable.rename(self._trial, self._current)

    def keep_only(self, builds: Collection[Path | None]) -> None:
        """Removes all builds except these and the current one."""
        for entry in list(self.folder.iterdir()):
            if entry.is_dir() and not entry.is_symlink() and entry.resolve() not in (*builds, self.current()):
                # Rename first, so that an interrupted removal leaves no partial build under a valid name.
                hidden = entry if entry.name.startswith(".") else entry.rename(self.folder / f".{time.time_ns()}")
                shutil.rmtree(hidden, ignore_errors=True)
