"""Runs `wireguard-go` on kernels without WireGuard: one process per device, configured over its Unix socket.

Each process runs in its own session (setsid) and outlives fairwayd. A file records its pid for the next fairwayd, and
its socket shows whether the device is alive.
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

# wireguard-go uses the kernel's default socket buffers, which a burst overflows, so they are enlarged to this size.
BUFFER_BYTES = 8 << 20  # several thousand packets: 10 ms at 5 Gbit/s
# These system call numbers are the same on every architecture. They exist since kernels 5.3 and 5.6.
_PIDFD_OPEN = 434
_PIDFD_GETFD = 438

_SO_SNDBUFFORCE = 32
_SO_RCVBUFFORCE = 33
_libc = ctypes.CDLL(None, use_errno=True)


def enlarge_udp_buffers(pid: int, port: int) -> int:
    """Enlarges the buffers of the process's UDP sockets on `port`. Returns their number, or 0 if not permitted."""
    count = 0
    for descriptor in _duplicate_sockets(pid):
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


def _duplicate_sockets(pid: int) -> Iterator[int]:
    """Yields a duplicate descriptor for each of the process's sockets. The caller closes them."""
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
SOCKETS = Path("/var/run/wireguard")  # hard-coded in wireguard-go
START_SECONDS_MAX = 5.0
END_SECONDS_MAX = 2.0
ANSWER_SECONDS_MAX = 5.0
SOCKETS_SECONDS_MAX = 0.5
_POLL_SECONDS = 0.005
_ANSWER_BYTES_MAX = 16 << 20  # about 300 bytes per peer


class UserSpace:
    """Manages wireguard-go processes. Blocking and not thread-safe. `run_folder` must not survive a reboot."""

    kind = "tun"

    def __init__(self, run_folder: Path) -> None:
        self._folder = run_folder / "wireguard"
        self._children: dict[str, subprocess.Popen[bytes]] = {}

    @staticmethod
    def lacking() -> str:
        """Returns why wireguard-go cannot be used here, or "" if it can."""
        if shutil.which(PROGRAM) is None:
            return f"{PROGRAM} is not installed: apt-get install {PROGRAM}"
        if not Path("/dev/net/tun").exists():
            return "/dev/net/tun is missing: load the kernel module tun"
        return ""

    def make(self, name: str) -> None:
        """Starts the device's process and waits until it answers. Raises NetworkError."""
        reason = self.lacking()
        if reason:
            raise NetworkError(f"make WireGuard device {name}: {reason}")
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
        with contextlib.suppress(OSError):  # without a record, it can still be found and stopped through its socket
            self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._record_path(name).write_text(json.dumps({"pid": process.pid, "started": started}) + "\n")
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
        """Returns the device's state, or None if its process does not answer."""
        with contextlib.suppress(KeyError):
            self._children[name].poll()  # reaps it if it has exited
        try:
            return uapi.read_device(self._send_request(name, uapi.GET))
        except (OSError, ValueError):
            return None

    def set_identity(self, name: str, private_key: bytes, port: int) -> None:
        self._set(name, uapi.set_request(private_key=private_key, port=port))

    def set_peers(self, name: str, put: Iterable[Peer], removed: Iterable[bytes], keepalive_seconds: int = 0) -> None:
        """Updates the peers in one message. Enabling keepalives starts a handshake with those peers at once."""
        self._set(name, uapi.set_request(put=put, removed=removed, keepalive_seconds=keepalive_seconds))

    def came_up(self, name: str, port: int) -> None:
        """Enlarges the buffers of the device's sockets, which appear shortly after it comes up."""
        pid = self._recorded_pid(name)
        deadline = time.monotonic() + SOCKETS_SECONDS_MAX
        while pid is not None and not enlarge_udp_buffers(pid, port) and time.monotonic() < deadline:
            time.sleep(_POLL_SECONDS)

    def remove(self, name: str) -> None:
        """Ends the device's process, and with it the device."""
        pid = self._recorded_pid(name)
        if pid is not None:
            _terminate(pid, self._children.get(name))
        self._children.pop(name, None)
        with contextlib.suppress(OSError):
            (SOCKETS / f"{name}.sock").unlink()  # this also stops a wireguard-go that we have no record of
        with contextlib.suppress(OSError):
            self._record_path(name).unlink()

    def _set(self, name: str, request: bytes) -> None:
        try:
            answer = self._send_request(name, request)
            code = uapi.read_errno(answer)
        except (OSError, ValueError) as error:
            raise NetworkError(f"configure WireGuard device {name}: {error}") from error
        if code:
            raise NetworkError(f"configure WireGuard device {name}: {PROGRAM} says {os.strerror(code)}")

    def _send_request(self, name: str, request: bytes) -> bytes:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_CLOEXEC) as connection:
            connection.settimeout(ANSWER_SECONDS_MAX)
            connection.connect(str(SOCKETS / f"{name}.sock"))
            connection.sendall(request)
            answer = bytearray()
            while not answer.endswith(b"\n\n") and len(answer) < _ANSWER_BYTES_MAX:
                chunk = connection.recv(1 << 16)
                if not chunk:
                    break
                answer += chunk
            return bytes(answer)

    def _record_path(self, name: str) -> Path:
        return self._folder / f"{name}.json"

    def _recorded_pid(self, name: str) -> int | None:
        """Returns the pid recorded for a device, if that process is still running."""
        try:
            record = json.loads(self._record_path(name).read_text())
            pid = int(record["pid"])
            started = int(record["started"])
        except (OSError, ValueError, KeyError, TypeError):
            return None
        return pid if started and start_time(pid) == started else None


def _terminate(pid: int, child: subprocess.Popen[bytes] | None) -> None:
    started = start_time(pid)
    for signal_number in (signal.SIGTERM, signal.SIGKILL):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal_number)
        deadline = time.monotonic() + END_SECONDS_MAX
        while time.monotonic() < deadline:
            if child is not None and child.pid == pid:
                child.poll()
            if start_time(pid) != started:
                return
            time.sleep(_POLL_SECONDS)
