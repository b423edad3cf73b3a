"""Runs shell scripts as root on servers through the user's own `ssh`, and reads their output as it arrives.

A report is a line of output that has a special prefix and carries a key and a value for the caller.
"""

from __future__ import annotations

import collections
import contextlib
import queue
import re
import shlex
import shutil
import subprocess
import tempfile
import threading
import time
from collections.abc import Sequence
from pathlib import Path
from typing import IO

from connection.failure import EXIT_FAILED, EXIT_UNREACHABLE, CommandFailed
from connection.transport import ssh

POLL_S = 0.05
LINE_BYTES_MAX = 4096
UNREAD_LINES_MAX = 10_000
KEPT_LINES_MAX = 100
_EXIT_NO_SUDO = 91
_REPORT = "fairway-report"
_CONNECTION = re.compile(r"fairway-ssh-connection(?: \S+ \d+ (\S+) \d+)?")
# Scripts pass through the user's login shell, so they are sent as one line and have no backslashes.
_AS_ROOT = f"""
exec 2>&1
echo
echo "fairway-ssh-connection $SSH_CONNECTION"
[ "$(id -u)" != 0 ] || exec sh -ec "$@"
sudo -n true || exit {_EXIT_NO_SUDO}
exec sudo -n sh -ec "$@"
"""


def report(key: str, value: str) -> str:
    """Returns a shell command whose output `Script.poll` passes on. The shell expands `value`."""
    return f'echo "{report_prefix(key)}{value}"'


def report_prefix(key: str = "") -> str:
    return f"{_REPORT} {key} " if key else f"{_REPORT} "


def one_line(script: str) -> str:
    return "; ".join(filter(None, script.splitlines()))


class Script:
    """Represents a script that runs on a server. Close it after use."""

    def __init__(
        self, operation: str, url: str, script: str, arguments: Sequence[str] = (), input_file: Path | None = None
    ) -> None:
        """Starts the script, and returns once ssh has logged in or failed, so that prompts come one at a time.

        Without `input_file`, the script reads what `send` writes. Raises CommandFailed.
        """
        self.operation = operation
        self.status: int | None = None  # set once all output has been read
        self.address = ""  # the server's address in the SSH connection
        self._destination = ssh.Destination.parse(url)
        self._unread_lines: queue.Queue[str | None] = queue.Queue(UNREAD_LINES_MAX)
        self._output: collections.deque[str] = collections.deque(maxlen=KEPT_LINES_MAX)
        self._reports: list[tuple[str, str]] = []
        self._is_logged_in = False
        self._resources = contextlib.ExitStack()
        argv = ["sh", "-c", one_line(_AS_ROOT), "sh", one_line(script), "sh", *arguments]
        try:
            self._start(shlex.join(argv), input_file)
            self._await_login()
        except BaseException as error:
            self.close()
            if isinstance(error, OSError):
                raise CommandFailed(operation, str(error)) from error
            raise

    def _start(self, remote_command: str, input_file: Path | None) -> None:
        if (program := shutil.which("ssh")) is None:
            raise CommandFailed(self.operation, "this needs the program ssh; install OpenSSH's client")
        self._shared = shared = self._destination.shared_connection()
        command = [program, *(shared.options if shared else ()), *self._destination.login(prompts=True), remote_command]
        # ssh's own messages go to a file, since a ControlPersist master would keep a pipe open.
        self._errors = self._resources.enter_context(tempfile.TemporaryFile())  # noqa: SIM115
        source = self._resources.enter_context(input_file.open("rb")) if input_file else subprocess.PIPE
        self._process = subprocess.Popen(command, stdin=source, stdout=subprocess.PIPE, stderr=self._errors)
        self._resources.callback(self._stop)
        threading.Thread(target=_read_lines, args=(self._process.stdout, self._unread_lines), daemon=True).start()

    def _await_login(self) -> None:
        deadline_s = time.monotonic() + ssh.GREETING_S_MAX
        while not self._is_logged_in and self.status is None:
            if time.monotonic() > deadline_s:
                problem = f"no answer in {ssh.GREETING_S_MAX:.0f} s; does a login script wait for input?"
                raise CommandFailed(self.operation, problem, EXIT_UNREACHABLE)
            with contextlib.suppress(queue.Empty):
                self._handle_line(self._unread_lines.get(timeout=POLL_S))

    def poll(self) -> list[tuple[str, str]]:
        """Returns the key and value of each report since the last call, and updates `status`. Does not wait."""
        for _ in range(self._unread_lines.qsize()):
            self._handle_line(self._unread_lines.get_nowait())
        reports = self._reports
        self._reports = []
        return reports

    def _handle_line(self, line: str | None) -> None:
        if line is None:
            with contextlib.suppress(subprocess.TimeoutExpired):
                self._process.wait(ssh.GREETING_S_MAX)
            self.status = ssh.EXIT_SSH_FAILED if self._process.returncode is None else self._process.returncode
        elif not self._is_logged_in and (match := _CONNECTION.fullmatch(line)):
            self._is_logged_in = True
            self.address = match[1] or ""
            self._output.clear()  # it came from login scripts
        elif line.startswith(report_prefix()):
            key, _, value = line.removeprefix(report_prefix()).partition(" ")
            self._reports.append((key, value.strip()))
        elif line:
            self._output.append(line)

    def send(self, text: str) -> None:
        """Writes to the script's input. If the script has ended, `status` will say so."""
        assert self._process.stdin is not None
        with contextlib.suppress(OSError):
            self._process.stdin.write(text.encode())
            self._process.stdin.flush()

    def end_input(self) -> None:
        if self._process.stdin is not None:
            with contextlib.suppress(OSError):
                self._process.stdin.close()

    @property
    def output(self) -> str:
        """Returns the end of what the script has printed, without its reports."""
        return "\n".join(self._output)[-ssh.ERROR_BYTES_MAX :]

    def failure(self) -> CommandFailed:
        """Explains the status of a script that has failed."""
        if self.status == _EXIT_NO_SUDO:
            rule = f"{self._destination.user or 'USER'} ALL=(root) NOPASSWD: ALL"
            advice = f"log in as root, or allow sudo without a password in sudoers: {rule}"
            return CommandFailed(self.operation, f"{self.output}; {advice}")
        if self.status == ssh.EXIT_SSH_FAILED:
            message = ssh.tail(self._errors) or "the connection was closed"
            problem = ssh.why_ssh_failed(message, is_shared=self._shared is not None)
            return CommandFailed(self.operation, problem, EXIT_UNREACHABLE)
        output = self.output or ssh.tail(self._errors)
        problem = f"it failed, and can be run again. Its last output:\n{output}"
        return CommandFailed(self.operation, problem, EXIT_FAILED)

    def close(self) -> None:
        self._resources.close()

    def _stop(self) -> None:
        ssh.stop(self._process)
        self.end_input()


def _read_lines(pipe: IO[bytes], lines: queue.Queue[str | None]) -> None:
    with contextlib.suppress(OSError), pipe:
        while line := pipe.readline(LINE_BYTES_MAX):
            lines.put(line.decode(errors="replace").rstrip())
    lines.put(None)
