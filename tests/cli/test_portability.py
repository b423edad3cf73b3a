"""The command line on systems other than Linux, and without the daemon's libraries."""

from __future__ import annotations

import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from connection.transport.windows_tunnel import Gate
from proto.rules.log_pattern import LogPattern
from spec import values
from spec.http.patterns import pieces

ROOT = Path(__file__).parents[2]
# Libraries know their system; they are loaded before anything is hidden from Fairway's own modules.
IMPORT_ALL = """
import asyncio, getpass, http.client, mimetypes, os, pkgutil, select, signal, socket, sys, tarfile, tempfile, time
import webbrowser, cryptography.x509, grpc, hypercorn.trio, ruamel.yaml, trio
for name in (
    "fcntl grp pty pwd resource termios tty syslog daemon raft net storage runtime lab "
    "pysyncobj pyroute2 numpy envoy acme josepy joserfc httpx zstandard bcrypt passlib re2 zeroconf outcome sniffio"
).split():
    sys.modules[name] = None
on_windows = "O_APPEND O_CREAT O_EXCL O_RDONLY O_RDWR O_TRUNC O_WRONLY SIGABRT SIGFPE SIGILL SIGINT SIGSEGV SIGTERM"
linux_only = (
    "geteuid getuid getgid getegid fork killpg setsid pipe2 pread pwrite chown fchown fchmod mkfifo mknod memfd_create "
    "getxattr setxattr listxattr statvfs uname sendfile poll epoll AF_UNIX AF_NETLINK SO_PEERCRED pthread_sigmask "
    "alarm clock_gettime CLOCK_BOOTTIME SEEK_DATA SEEK_HOLE"
)
for module in (os, select, signal, socket, time):
    for name in [*vars(module)]:
        if name in linux_only.split() or (name.startswith(("O_", "SIG")) and name not in on_windows.split()):
            delattr(module, name)
import cli, connection
names = [each.name for top in (cli, connection) for each in pkgutil.walk_packages(top.__path__, f"{top.__name__}.")]
for name in names:
    __import__(name)
print(len(names))
"""
LOADED_BY_PS = """
import sys
from cli.main import main
main(["ps"])
print(*sys.modules)
"""


def python(code: str) -> str:
    done = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_every_module_loads_without_what_only_linux_and_the_daemon_have() -> None:
    assert int(python(IMPORT_ALL)) == sum(len([*(ROOT / top).rglob("*.py")]) - 1 for top in ("cli", "connection"))


def test_ps_loads_no_library_that_it_does_not_use(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("FAIRWAY_SOCKET", str(tmp_path / "none"))
    loaded = set(python(LOADED_BY_PS).split())
    assert "cli.commands.apps" in loaded
    assert not loaded & {"cli.compose", "spec.table", "ruamel", "cryptography", "trio", "tarfile", "ctypes"}
    assert "proto.control_pb2_grpc" not in loaded


def test_signals_are_those_of_linux() -> None:
    assert {each.value: values.signal_name(str(each.value)) for each in signal.Signals} == {
        each.value: each.name for each in signal.Signals
    }
    assert [values.signal_name(name) for name in signal.Signals.__members__] == [*signal.Signals.__members__]


def test_patterns_are_checked_without_re2(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "re2", None)
    assert pieces("^/(?P<rest>.*)", "/new/$rest") == ["/new/", 1, ""]
    assert LogPattern("error", ignore_case=True).matches(b"an ERROR")
    with pytest.raises(ValueError, match="install google-re2"):
        LogPattern(r"\pL")


def test_the_port_of_an_ssh_tunnel_takes_no_connection_without_its_password() -> None:
    gate = Gate()
    with gate.listener, socket.create_connection(gate.listener.getsockname()) as stranger:
        stranger.sendall(b"CONNECT fairway-ssh:1 HTTP/1.1\r\nProxy-Authorization: Basic Og==\r\n\r\n")
        gate.listener.settimeout(0.05)
        with pytest.raises(TimeoutError):
            gate.accept()
        assert stranger.recv(100) == b""
