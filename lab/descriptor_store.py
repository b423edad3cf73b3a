"""Emulates systemd's file descriptor store (sd_notify(3), FDSTORE) for the init process of simulated hosts.

When run as `python descriptor_store.py FD,... COMMAND...`, this file renumbers the descriptors from 3 and executes the
daemon (sd_listen_fds(3)). It uses only the standard library.
"""

from __future__ import annotations

import array
import fcntl
import os
import select
import signal
import socket
import sys
from types import FrameType

_FIRST_DESCRIPTOR = 3
_MESSAGE_BYTES_MAX = 4096


class DescriptorStore:
    """Holds a daemon's descriptors, and lets init wait for messages and child exits."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._files: dict[str, int] = {}
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.bind(path)
        os.chmod(path, 0o600)  # noqa: PTH101 avoids importing pathlib, to keep this process small
        self._socket.setblocking(False)
        self._wakeup_reader, wakeup_writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        signal.set_wakeup_fd(wakeup_writer, warn_on_full_buffer=False)
        signal.signal(signal.SIGCHLD, _ignore_signal)

    def wait(self, seconds: float) -> None:
        """Waits up to `seconds` for a message or a child's exit."""
        messages = self._socket.fileno()
        ready, _, _ = select.select([messages, self._wakeup_reader], [], [], seconds)
        if self._wakeup_reader in ready:
            os.read(self._wakeup_reader, _MESSAGE_BYTES_MAX)
        if messages in ready:
            self.read()

    def read(self) -> None:
        """Handles all pending messages."""
        while True:
            try:
                data, rights, _, _ = self._socket.recvmsg(_MESSAGE_BYTES_MAX, socket.CMSG_SPACE(4))
            except BlockingIOError:
                return
            files = array.array("i")
            for _, _, content in rights:
                files.frombytes(content)
            self._handle_message(dict(line.partition("=")[::2] for line in data.decode().splitlines()), list(files))

    def launch_arguments(self, command: list[str]) -> tuple[list[str], list[int], dict[str, str]]:
        """Returns the command, descriptors and environment that start a daemon with the stored descriptors."""
        environment = {**os.environ, "NOTIFY_SOCKET": self._path}
        if not self._files:
            return command, [], environment
        environment["LISTEN_FDNAMES"] = ":".join(self._files)
        files = list(self._files.values())
        return [sys.executable, "-SE", __file__, ",".join(map(str, files)), *command], files, environment

    def _handle_message(self, fields: dict[str, str], files: list[int]) -> None:
        name = fields.get("FDNAME", "")
        if "FDSTOREREMOVE" in fields and name in self._files:
            os.close(self._files.pop(name))
        if "FDSTORE" in fields and files and name not in self._files:
            self._files[name] = files.pop()
        for file in files:
            os.close(file)


def _ignore_signal(_number: int, _frame: FrameType | None) -> None:
    """Does nothing. A signal reaches the wakeup descriptor only if it has a handler."""


def _exec_with_descriptors(files: list[int], command: list[str]) -> None:
    first_free = _FIRST_DESCRIPTOR + len(files)
    duplicates = [fcntl.fcntl(file, fcntl.F_DUPFD_CLOEXEC, first_free) for file in files]
    for file in files:
        os.close(file)
    for number, file in enumerate(duplicates, _FIRST_DESCRIPTOR):
        os.dup2(file, number)
    os.environ |= {"LISTEN_FDS": str(len(files)), "LISTEN_PID": str(os.getpid())}
    os.execvp(command[0], command)  # noqa: S606 deliberately without a shell


if __name__ == "__main__":
    _exec_with_descriptors([int(number_text) for number_text in sys.argv[1].split(",")], sys.argv[2:])
