"""WireGuard by `wireguard-go`, for kernels without it: one process a device, configured through its Unix socket.

The processes are not the daemon's: each has a session of its own and goes on when fairwayd ends in whatever way. A
file tells the next fairwayd which process it was; whether a device lives is asked at its socket.
"""

from __future__ import annotations

import contextlib
import ctypes
import json
import os
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

from net.errors import NetworkError
from net.overlay import wireguard_uapi as uapi
from net.overlay.wireguard_plan import Observed, Peer
from net.processes import start_time

# Gives sockets of another process larger buffers: wireguard-go takes the kernel's default, which a burst overflows.


BUFFER_BYTES = 8 << 20  # some thousand packets: 10 ms at 5 Gbit/s
_PIDFD_OPEN, _PIDFD_GETFD = 434, 438  # the same on every architecture; kernels 5.3 and 5.6
_SO_SNDBUFFORCE, _SO_RCVBUFFORCE = 32, 33
_libc = ctypes.CDLL(None, use_errno=True)


def enlarge_udp_buffers(pid: int, port: int) -> int:
    """Of the process's UDP sockets that are bound to `port`; how many there are. 0 where the kernel does not let us."""
    count = 0
    for descriptor in _copies(pid):
        with socket.socket(fileno=descriptor) as copy:
            try:
                if copy.type != socket.SOCK_DGRAM or copy.family not in (socket.AF_INET, socket.AF_INET6):
                    continue
                if copy.getsockname()[1] != port:
                    continue
                for option in (_SO_RCVBUFFORCE, _SO_SNDBUFFORCE):
                    copy.setsockopt(socket.SOL_SOCKET, option, BUFFER_BYTES)
            except OSError:
                continue
            count += 1
    return count


def _copies(pid: int) -> Iterator[int]:
    """A descriptor of our own for each of the process's sockets; the caller closes them."""
    process = _libc.syscall(_PIDFD_OPEN, pid, 0)
    if process < 0:
        return
    try:
        for path in Path(f"/proc/{pid}/fd").iterdir():
            with contextlib.suppress(OSError):
                if path.readlink().name.startswith("socket:"):
                    copy = _libc.syscall(_PIDFD_GETFD, process, int(path.name), 0)
                    if copy >= 0:
                        yield copy
    except OSError:
        return
    finally:
        os.close(process)


PROGRAM = "wireguard-go"
SOCKETS = Path("/var/run/wireguard")  # fixed in wireguard-go
START_SECONDS_MAX = 5.0
END_SECONDS_MAX = 2.0
ANSWER_SECONDS_MAX = 5.0
SOCKETS_SECONDS_MAX = 0.5
_POLL_SECONDS = 0.005
_ANSWER_BYTES_MAX = 16 << 20  # some 300 a peer


class UserSpace:
    """Blocking; not safe for several threads at once. `run_folder` must not outlive a boot."""

    kind = "tun"

    def __init__(self, run_folder: Path) -> None:
        self._folder = run_folder / "wireguard"
        self._children: dict[str, subprocess.Popen[bytes]] = {}

    @staticmethod
    def lacking() -> str:
        """Why it cannot be used here, in words; empty where it can."""
        if shutil.which(PROGRAM) is None:
            return f"{PROGRAM} is not installed: apt-get install {PROGRAM}"
        if not Path("/dev/net/tun").exists():
            return "/dev/net/tun is missing: load the kernel module tun"
        return ""

    def make(self, name: str) -> None:
        """Starts the device's process and waits until it answers. Raises NetworkError."""
        lacking = self.lacking()
        if lacking:
            raise NetworkError(f"make WireGuard device {name}: {lacking}")
        self.remove(name)
        process = subprocess.Popen(
            [PROGRAM, "--foreground", name],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            cwd="/",
            start_new_session=True,
            env={"PATH": os.environ.get("PATH", os.defpath), "LOG_LEVEL": "silent"},
        )
        self._children[name] = process
        started = start_time(process.pid)
        with contextlib.suppress(OSError):  # then it is found by its socket all the same, and ended by it
            self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._record(name).write_text(json.dumps({"pid": process.pid, "started": started}) + "\n")
        deadline = time.monotonic() + START_SECONDS_MAX
        while self.observe(name) is None:
            code = process.poll()
            if code is not None:
                raise NetworkError(
                    f"make WireGuard device {name}: {PROGRAM} ended with {code}; "
                    f"`LOG_LEVEL=error {PROGRAM} -f {name}` says why"
                )
            if time.monotonic() > deadline:
                self.remove(name)
                raise NetworkError(
                    f"make WireGuard device {name}: {PROGRAM} did not answer within {START_SECONDS_MAX:.0f} s"
                )
            time.sleep(_POLL_SECONDS)

    def observe(self, name: str) -> Observed | None:
        """The device as its process tells; None where nobody answers."""
        with contextlib.suppress(KeyError):
            self._children[name].poll()  # one that has ended leaves no zombie
        try:
            return uapi.read_device(self._ask(name, uapi.GET))
        except (OSError, ValueError):
            return None

    def set_identity(self, name: str, private_key: bytes, port: int) -> None:
        self._set(name, uapi.set_request(private_key=private_key, port=port))

    def set_peers(self, name: str, put: Iterable[Peer], removed: Iterable[bytes], keepalive_seconds: int = 0) -> None:
        """One message. Where it turns keepalives on, the device shakes hands with those peers at once."""
        self._set(name, uapi.set_request(put=put, removed=removed, keepalive_seconds=keepalive_seconds))

    def came_up(self, name: str, port: int) -> None:
        """Once the device's sockets are there, which come a little after it is up, their buffers are enlarged."""
        pid = self._recorded(name)
        deadline = time.monotonic() + SOCKETS_SECONDS_MAX
        while pid is not None and not enlarge_udp_buffers(pid, port) and time.monotonic() < deadline:
            time.sleep(_POLL_SECONDS)

    def remove(self, name: str) -> None:
        """Ends the device's process, and with it the device."""
        pid = self._recorded(name)
        if pid is not None:
            _end(pid, self._children.get(name))
        self._children.pop(name, None)
        with contextlib.suppress(OSError):
            (SOCKETS / f"{name}.sock").unlink()  # a wireguard-go that we have no record of ends by this
        with contextlib.suppress(OSError):
            self._record(name).unlink()

    def _set(self, name: str, request: bytes) -> None:
        try:
            answer = self._ask(name, request)
            code = uapi.read_errno(answer)
        except (OSError, ValueError) as error:
            raise NetworkError(f"configure WireGuard device {name}: {error}") from error
        if code:
            raise NetworkError(f"configure WireGuard device {name}: {PROGRAM} says {os.strerror(code)}")

    def _ask(self, name: str, request: bytes) -> bytes:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_CLOEXEC) as connection:
            connection.settimeout(ANSWER_SECONDS_MAX)
            connection.connect(str(SOCKETS / f"{name}.sock"))
            connection.sendall(request)
            answer = bytearray()
            while not answer.endswith(b"\n\n") and len(answer) < _ANSWER_BYTES_MAX:
                part = connection.recv(1 << 16)
                if not part:
                    break
                answer += part
            return bytes(answer)

    def _record(self, name: str) -> Path:
        return self._folder / f"{name}.json"

    def _recorded(self, name: str) -> int | None:
        """The process that was started for a device, if that one still lives."""
        try:
            record = json.loads(self._record(name).read_text())
            pid, started = int(record["pid"]), int(record["started"])
        except (OSError, ValueError, KeyError, TypeError):
            return None
        return pid if started and start_time(pid) == started else None


def _end(pid: int, child: subprocess.Popen[bytes] | None) -> None:
    started = start_time(pid)
    for number in (signal.SIGTERM, signal.SIGKILL):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)
        deadline = time.monotonic() + END_SECONDS_MAX
        while time.monotonic() < deadline:
            if child is not None and child.pid == pid:
                child.poll()
            if start_time(pid) != started:
                return
            time.sleep(_POLL_SECONDS)
