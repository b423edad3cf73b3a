"""Lets commands share one SSH connection to a host, through OpenSSH's ControlMaster.

This saves logins and prompts, and keeps commands below the limits of firewalls: `ufw limit` refuses the sixth
connection in 30 seconds.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import re
import shutil
import stat
import subprocess
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from connection import system
from connection.transport import ssh_config

IDLE_S_MAX = 60
AGE_S_MAX = 3600  # an older connection takes no new commands, so that a revoked key stops working
STOP_S_MAX = 2.0
NAME_CHARACTERS = 16
# A socket's path has at most 103 bytes on macOS, and ssh appends 17 to the name while it creates the socket.
FOLDER_BYTES_MAX = 103 - 17 - NAME_CHARACTERS - 1
IS_SUPPORTED = sys.platform not in ("win32", "cygwin", "msys")
_PLAIN_PATH = re.compile(r"/[\w./+-]*", re.ASCII)  # ssh expands or splits at other characters


@dataclass(frozen=True)
class SharedConnection:
    """Names the control socket of a connection, which the first ssh that uses `options` opens."""

    path: Path
    login: tuple[str, ...]

    @property
    def options(self) -> list[str]:
        return ["-oControlMaster=auto", f"-oControlPath={self.path}", f"-oControlPersist={IDLE_S_MAX}"]

    def is_open(self) -> bool:
        try:
            with system.unix_socket() as control:
                control.settimeout(STOP_S_MAX)
                control.connect(str(self.path))
        except OSError:
            return False
        return True

    def retire(self) -> None:
        """Makes the next command log in again. Commands that use the connection continue."""
        command = [shutil.which("ssh") or "ssh", "-O", "stop", f"-oControlPath={self.path}", *self.login]
        with contextlib.suppress(OSError, subprocess.SubprocessError):
            subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=STOP_S_MAX, check=False)


def shared_connection(login: Sequence[str]) -> SharedConnection | None:
    """Returns the connection for ssh's arguments, or None if sharing is impossible or the user has configured it."""
    if not IS_SUPPORTED:
        return None
    settings = ssh_config.read(login)
    if not settings.text or (folder := _private_folder()) is None:
        return None
    try:
        if ssh_config.configures_sharing(settings, login, folder):
            return None
    except OSError:
        return None
    # ssh's own %C would give one name to two hosts that have the same private address behind different jump hosts.
    name = hashlib.sha256(settings.text.encode()).hexdigest()[:NAME_CHARACTERS]
    connection = SharedConnection(folder / name, tuple(login))
    with contextlib.suppress(OSError):
        if time.time_ns() / 1e9 - connection.path.stat().st_mtime > AGE_S_MAX:
            connection.retire()
    return connection


def _private_folder() -> Path | None:
    """Returns a folder with a short path that only this user can enter.

    Anybody who can open a control socket can use its connection without logging in.
    """
    for base in (os.environ.get("XDG_RUNTIME_DIR", ""), os.environ.get("TMPDIR", ""), "/tmp"):  # noqa: S108
        folder = Path(base, f"fairway-ssh-{system.user_id()}")
        if not _PLAIN_PATH.fullmatch(base) or len(str(folder)) > FOLDER_BYTES_MAX:
            continue
        with contextlib.suppress(OSError):
            folder.mkdir(mode=0o700, exist_ok=True)
            status = folder.lstat()
            if status.st_uid == system.user_id() and stat.S_ISDIR(status.st_mode) and not status.st_mode & 0o077:
                _try_socket(folder)
                return folder
    return None


def _try_socket(folder: Path) -> None:
    """Creates and links a socket as ssh does, since ssh exits if the file system cannot. Raises OSError."""
    path = folder / os.urandom(4).hex()
    link = path.with_suffix(".link")
    try:
        with system.unix_socket() as test_socket:
            test_socket.bind(str(path))
        link.hardlink_to(path)
    finally:
        path.unlink(missing_ok=True)
        link.unlink(missing_ok=True)
