"""Keeps the password checker running while a route needs it. Like Envoy, it outlives the daemon. Blocking.

The checker is a process that verifies basic authentication for Envoy, against "users files" of password hashes.
"""

from __future__ import annotations

import contextlib
import json
import os
import select
import signal
import socket
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

from net.errors import NetworkError
from net.processes import start_time
from net.proxy.checker_protocol import FILE_PREFIX, SOCKET
from net.proxy.model import ProxySettings
from net.proxy.process import OWN_LOG, START_S_MAX, STOP_S_MAX, write
from proto.process.child_program import SOURCE, python_command

NAME = "fairway-passwords"
_STATE_FILE = "checker"


class PasswordChecker:
    def __init__(self, settings: ProxySettings) -> None:
        self._settings = settings
        self._files = {path.name for path in settings.folder.glob(f"{FILE_PREFIX}*")}
        self._build = f"{sys.executable} {SOURCE} {Path(__file__).stat().st_mtime_ns} {settings.user_id}"
        self._processes: list[tuple[int, int]] = []  # (id, start time), the newest last
        self._running_build = ""
        with contextlib.suppress(FileNotFoundError):
            self._running_build, self._processes = json.loads((settings.folder / _STATE_FILE).read_text())

    def is_missing(self) -> bool:
        return bool(self._files) and not self._is_running()

    def offer(self, files: Mapping[str, str]) -> None:
        """Writes the users files and starts the checker. Call this before Envoy gets the routes that name them.

        A checker that fails to start does not block other routes.
        """
        for name in files.keys() - self._files:
            write(self._settings, name, files[name])
            self._files.add(name)
        if files and not (self._is_running() and self._running_build == self._build):
            self._start()

    def keep_only(self, files: Mapping[str, str]) -> None:
        """Removes all other users files. Call this after Envoy has loaded the routes. Raises NetworkError."""
        for name in self._files - files.keys():
            (self._settings.folder / name).unlink(missing_ok=True)
            self._files.remove(name)
        if not files:
            self.stop()
        elif self.is_missing():
            raise NetworkError(f"the password checker does not start; see {self._settings.log_folder / OWN_LOG}")

    def stop(self) -> None:
        if self._processes:
            self._signal(self._processes, signal.SIGKILL, STOP_S_MAX)
            for name in (SOCKET, _STATE_FILE):
                (self._settings.folder / name).unlink(missing_ok=True)
            self._processes = []

    def _is_running(self) -> bool:
        return any(start_time(pid) == start_ticks != 0 for pid, start_ticks in self._processes[-1:])

    def _start(self) -> None:
        """Starts a checker. The previous one keeps serving until the new one has the socket."""
        settings = self._settings
        new_socket = self._settings.folder / f".{SOCKET}"
        old_processes = [
            (pid, start_ticks) for pid, start_ticks in self._processes if start_time(pid) == start_ticks != 0
        ]
        settings.log_folder.mkdir(mode=0o750, parents=True, exist_ok=True)
        (settings.log_folder / OWN_LOG).touch(mode=0o600)
        new_socket.unlink(missing_ok=True)
        with socket.socket(socket.AF_UNIX) as listening_socket, (settings.log_folder / OWN_LOG).open("a") as log:
            listening_socket.bind(str(new_socket))
            new_socket.chmod(0o600)
            os.chown(new_socket, settings.user_id, settings.user_id)
            listening_socket.listen(socket.SOMAXCONN)
            command = [
                *("setsid", "--fork", "setpriv", "--no-new-privs", "--inh-caps=-all"),
                "--bounding-set=-all,+setuid,+setgid,+dac_read_search",
                *python_command(NAME, "net.proxy.passwords.server"),
                *(settings.folder, settings.user_id, listening_socket.fileno()),
            ]
            with subprocess.Popen(
                list(map(str, command)),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                pass_fds=[listening_socket.fileno()],
                cwd="/",
                env={"PATH": os.environ.get("PATH", os.defpath)},
            ) as launcher:
                assert launcher.stdin is not None and launcher.stdout is not None
                if not _is_readable(launcher.stdout.fileno(), START_S_MAX) or not (line := launcher.stdout.readline()):
                    return
                self._processes = [*old_processes, (int(line), start_time(int(line)))]
                self._running_build = self._build
                write(settings, _STATE_FILE, json.dumps([self._running_build, self._processes]))
                new_socket.replace(settings.folder / SOCKET)
                launcher.stdin.write(b"\n")
        self._signal(old_processes, signal.SIGTERM, 0)

    @staticmethod
    def _signal(processes: list[tuple[int, int]], signal_number: int, wait_s: float) -> None:
        for pid, start_ticks in processes:
            with contextlib.suppress(ProcessLookupError), os.fdopen(os.pidfd_open(pid), "rb", 0) as handle:
                if start_time(pid) == start_ticks != 0:
                    signal.pidfd_send_signal(handle.fileno(), signal_number)
                    _is_readable(handle.fileno(), wait_s)


def _is_readable(descriptor: int, wait_s: float) -> bool:
    poll = select.poll()
    poll.register(descriptor, select.POLLIN)
    return bool(poll.poll(wait_s * 1000))
