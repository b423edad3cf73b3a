"""Reaches a host's daemon through the user's own `ssh`, which runs `fairway context dial-stdio` there."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import socket
import subprocess
import sys
import threading
import weakref
from collections.abc import Callable
from dataclasses import dataclass
from typing import IO

from connection.failure import EXIT_USAGE, CommandFailed
from connection.transport import ssh_config, ssh_sharing

SCHEME = "ssh://"
REMOTE_COMMAND = ("fairway", "context", "dial-stdio")
GREETING = b"\0fairway dial-stdio 1\0"  # sent by the remote command; any earlier output is from login scripts
CHUNK_BYTES = 1 << 17
NOISE_BYTES_MAX = 1 << 20  # the most that login scripts may print before the greeting
GREETING_S_MAX = 120.0  # a person may have to type a passphrase
SHARED_GREETING_S_MAX = 10.0  # an open connection may have died unnoticed, such as while a laptop slept
EXIT_S_MAX = 2.0
ERROR_BYTES_MAX = 2_000
ON_WINDOWS = sys.platform == "win32"
SOCKET_FOLDER_BYTES_MAX = 70  # a Unix socket's whole path is limited to about 100 bytes
EXIT_SSH_FAILED = 255
EXIT_NOT_FOUND = 127

# Like scp, override the settings in ~/.ssh/config that are meant for interactive logins.
_OPTIONS = (
    "RequestTTY=no",
    "RemoteCommand=none",
    "PermitLocalCommand=no",
    "ClearAllForwardings=yes",
    "ForwardAgent=no",
    "ForwardX11=no",
    "ConnectTimeout=15",
    "ServerAliveInterval=15",
)
# ssh must ignore Ctrl-C, which reaches the whole process group, because commands still use the connection after it.
_IGNORING_INTERRUPTS = ("/bin/sh", "-c", 'trap "" INT QUIT; exec "$@"', "sh")
# No part of a matching URL can be read as an ssh option or as shell syntax.
_URL = re.compile(
    r"ssh://(?:(?P<user>\w[\w.@-]*)@)?(?:(?P<host>\w[\w.-]*)|\[(?P<ipv6>[0-9A-Fa-f:.]+(?:%\w+)?)\])"
    r"(?::(?P<port>\d{1,5}))?(?:/|(?P<socket>/[\w./-]+))?",
    re.ASCII,
)


class SshFailed(Exception):
    """Reports why an SSH connection failed, and what to do."""


class _NoAnswer(SshFailed):
    """Reports that ssh neither reached the daemon nor ended."""


@dataclass(frozen=True)
class Destination:
    host: str
    user: str = ""
    port: int = 0
    socket: str = ""

    @classmethod
    def parse(cls, url: str) -> Destination:
        match = _URL.fullmatch(url)
        if match is None or not 0 < int(match["port"] or 22) < 1 << 16:
            raise CommandFailed(  # without the URL, which may hold a password
                "ssh context",
                "write ssh://[USER@]HOST[:PORT][/SOCKET]; USER and HOST begin with a letter or digit, "
                "and there is no password",
                EXIT_USAGE,
            )
        return cls(match["host"] or match["ipv6"], match["user"] or "", int(match["port"] or 0), match["socket"] or "")

    def arguments(self, *, prompts: bool) -> list[str]:
        return [*self.login(prompts=prompts), *REMOTE_COMMAND, *(("--socket", self.socket) if self.socket else ())]

    def login(self, *, prompts: bool) -> list[str]:
        """Returns the ssh arguments that precede the remote command."""
        arguments = [f"-o{option}" for option in (*_OPTIONS, *(() if prompts else ("BatchMode=yes",)))]
        arguments += ["-l", self.user] if self.user else []
        arguments += ["-p", str(self.port)] if self.port else []
        return [*arguments, "--", self.host]

    def shared_connection(self) -> ssh_sharing.SharedConnection | None:
        return ssh_sharing.shared_connection(self.login(prompts=False))

    def settings(self) -> ssh_config.Settings:
        return ssh_config.read(self.login(prompts=False))

    def host_name(self) -> str:
        """Returns the name or address that ssh connects to, which differs from `host` for an alias."""
        name = self.settings().value("hostname")
        return name if re.fullmatch(r"[\w.:-]+", name, re.ASCII) else self.host


def is_url(text: str) -> bool:
    return text.startswith(SCHEME)


def why_ssh_failed(message: str, *, is_shared: bool) -> str:
    """Returns ssh's message, with advice if a firewall may be limiting connections. ssh has no code for that."""
    if is_shared or "Connection refused" not in message:
        return f"ssh failed: {message}"
    sharing = "; ControlMaster, ControlPath and ControlPersist in ~/.ssh/config avoid that" * ssh_sharing.IS_SUPPORTED
    return f"ssh failed: {message}\nIf the host limits connections, as `ufw limit` does, wait 30 seconds{sharing}"


class Tunnel:
    """Carries one gRPC connection over an ssh process. gRPC connects to `socket_path`, or on Windows via `proxy`."""

    def __init__(self, url: str, *, prompts: bool = True) -> None:
        """Starts ssh and waits until it has reached the daemon. Raises SshFailed."""
        self._url = url
        destination = Destination.parse(url)
        if (program := shutil.which("ssh")) is None:
            raise SshFailed(f"{url} needs the program ssh; install OpenSSH's client")
        self._shared = shared = destination.shared_connection()
        command = [program, *(shared.options if shared else ()), *destination.arguments(prompts=prompts)]
        if shared is not None and shared.is_open():
            try:
                self._open(command, SHARED_GREETING_S_MAX)
                return
            except _NoAnswer:
                shared.retire()  # the shared connection is dead, so log in again
        self._open(command, GREETING_S_MAX)

    def _open(self, command: list[str], greeting_s_max: float) -> None:
        resources = contextlib.ExitStack()
        self.close = weakref.finalize(self, resources.close)  # also runs when the interpreter exits
        try:
            self._start(resources, command, greeting_s_max)
        except BaseException as error:
            self.close()
            if isinstance(error, OSError):
                raise SshFailed(f"{self._url}: {error}") from error
            raise

    def _start(self, resources: contextlib.ExitStack, command: list[str], greeting_s_max: float) -> None:
        import tempfile  # slow to load, and most commands use no tunnel

        from connection.transport import windows_tunnel

        # ssh's error output goes to a file, since a ControlPersist master would keep a pipe open.
        self._errors = resources.enter_context(tempfile.TemporaryFile())  # noqa: SIM115
        remote, ssh_end = socket.socketpair()
        resources.enter_context(remote)
        with ssh_end:
            if ON_WINDOWS:
                self._process = windows_tunnel.start(command, ssh_end, self._errors)
            else:
                descriptor = ssh_end.fileno()
                command = [*_IGNORING_INTERRUPTS, *command]
                self._process = subprocess.Popen(command, stdin=descriptor, stdout=descriptor, stderr=self._errors)
        resources.callback(_stop, self._process, remote)
        initial_data = self._await_greeting(remote, greeting_s_max)
        self.socket_path = self.proxy = ""
        if ON_WINDOWS:
            gate = windows_tunnel.Gate()
            resources.enter_context(gate.listener)
            self.proxy = gate.proxy
            accept = gate.accept
        else:
            is_too_long = len(os.fsencode(tempfile.gettempdir())) > SOCKET_FOLDER_BYTES_MAX
            accept = self._listen(resources, tempfile.mkdtemp(prefix="fairway-", dir="/tmp" if is_too_long else None))  # noqa: S108
        self._relay_ended = threading.Event()
        threading.Thread(target=_relay, args=(accept, remote, initial_data, self._relay_ended), daemon=True).start()

    def _listen(self, resources: contextlib.ExitStack, folder: str) -> Callable[[], socket.socket]:
        resources.callback(shutil.rmtree, folder, ignore_errors=True)
        self.socket_path = f"{folder}/ssh"
        listener = resources.enter_context(socket.socket(socket.AF_UNIX))
        listener.bind(self.socket_path)
        listener.listen(1)
        resources.callback(_shut_down, listener)

        def accept() -> socket.socket:
            local = listener.accept()[0]
            shutil.rmtree(folder, ignore_errors=True)  # remove it now, so that even kill -9 cannot leave it behind
            return local

        return accept

    def _await_greeting(self, remote: socket.socket, greeting_s_max: float) -> bytes:
        """Waits for the greeting, and returns the bytes received after it."""
        received_data = b""
        remote.settimeout(greeting_s_max)
        while GREETING not in received_data:
            if len(received_data) > NOISE_BYTES_MAX:
                raise SshFailed(f"{self._url}: the login scripts print more than {NOISE_BYTES_MAX >> 20} MiB")
            try:
                data = remote.recv(CHUNK_BYTES)
            except TimeoutError:
                problem = f"no answer in {greeting_s_max:.0f} s; does a login script wait for input?"
                raise _NoAnswer(f"{self._url}: {problem}") from None
            except ConnectionError:
                data = b""
            if not data:
                raise SshFailed(self._why_not_started(received_data))
            received_data += data
        remote.settimeout(None)
        return received_data.partition(GREETING)[2]

    @property
    def is_open(self) -> bool:
        return not self._relay_ended.is_set() and self._process.poll() is None

    def why_closed(self) -> str:
        self._wait_for_exit()
        return f"{self._url}: the connection was closed ({tail(self._errors) or 'fairwayd may be restarting'})"

    def _why_not_started(self, output: bytes) -> str:
        status = self._wait_for_exit()
        message = tail(self._errors) or _nonblank_lines(output[-ERROR_BYTES_MAX:]) or f"exit status {status}"
        if status == EXIT_SSH_FAILED:
            return f"{self._url}: {why_ssh_failed(message, is_shared=self._shared is not None)}"
        if status == EXIT_NOT_FOUND:
            return f"{self._url}: fairway is not installed there, or not in the PATH of ssh commands ({message})"
        if status == EXIT_USAGE:
            return f"{self._url}: the fairway there is too old for ssh contexts; upgrade it"
        return f"{self._url}: {message.removeprefix('fairway: ')}"

    def _wait_for_exit(self) -> int | None:
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._process.wait(EXIT_S_MAX)
        return self._process.returncode


def _relay(
    accept: Callable[[], socket.socket], remote: socket.socket, initial_data: bytes, relay_ended: threading.Event
) -> None:
    """Accepts gRPC's connection, and copies data between it and ssh until either side closes."""
    with contextlib.suppress(OSError), accept() as local:

        def send() -> None:
            _copy(local, remote)
            with contextlib.suppress(OSError):
                remote.shutdown(socket.SHUT_WR)

        sender = threading.Thread(target=send, daemon=True)
        sender.start()
        _copy(remote, local, initial_data)
        relay_ended.set()  # before gRPC sees the connection close, so that ssh's error is the one reported
        _shut_down(local)
        _shut_down(remote)
        sender.join()
    relay_ended.set()


def _copy(source: socket.socket, sink: socket.socket, initial_data: bytes = b"") -> None:
    with contextlib.suppress(OSError):
        sink.sendall(initial_data)
        while data := source.recv(CHUNK_BYTES):
            sink.sendall(data)


def _shut_down(end: socket.socket) -> None:
    """Shuts down a socket, which wakes the threads that are blocked on it."""
    with contextlib.suppress(OSError):
        end.shutdown(socket.SHUT_RDWR)


def _stop(process: subprocess.Popen[bytes], remote: socket.socket) -> None:
    _shut_down(remote)
    stop(process)


def stop(process: subprocess.Popen[bytes]) -> None:
    process.terminate()
    try:
        process.wait(EXIT_S_MAX)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


def tail(file: IO[bytes]) -> str:
    """Returns the last lines of a file of error output."""
    file.seek(max(0, os.fstat(file.fileno()).st_size - ERROR_BYTES_MAX))
    return _nonblank_lines(file.read(ERROR_BYTES_MAX))


def _nonblank_lines(text: bytes) -> str:
    return "\n".join(line.rstrip() for line in text.decode(errors="replace").splitlines() if line.strip())
