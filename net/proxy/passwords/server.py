"""Runs the password checker, a process that verifies basic authentication for Envoy.

It serves HTTP on a Unix socket and logs no requests. Each request names a "users file" of password hashes.
"""

from __future__ import annotations

import base64
import contextlib
import gc
import ipaddress
import json
import os
import resource
import signal
import socket
import sys
from functools import partial
from http import HTTPStatus
from pathlib import Path

import h11
import trio

from net.proxy.checker_protocol import CHECK_S_MAX, CLIENT, FILE, FILE_PREFIX, REALM, TENANT, USER
from net.proxy.passwords import hashes
from net.proxy.passwords.checker import Checker, UsersFile

REQUEST_BYTES_MAX = 256 << 10
NICENESS = 5  # for hashing, so that Envoy has priority
# The exit statuses of the child process that hashes a password.
_MATCHES = 10
_DIFFERS = 11
_FAILED = 12

Headers = list[tuple[bytes, bytes]]


class Server:
    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._checker = Checker(_compare_in_child)
        self._files: dict[str, UsersFile] = {}
        self._stopping = False

    async def run(self, listening: socket.socket) -> None:
        """Serves until SIGTERM, and then finishes the pending requests. Envoy closes idle connections."""
        listener = trio.SocketListener(trio.socket.from_stdlib_socket(listening))
        with trio.open_signal_receiver(signal.SIGTERM) as signals:
            async with trio.open_nursery() as connections, trio.open_nursery() as accepting:
                accepting.start_soon(
                    partial(trio.serve_listeners, self._serve, [listener], handler_nursery=connections)
                )
                await anext(signals)
                self._stopping = True
                accepting.cancel_scope.cancel()

    async def _serve(self, stream: trio.SocketStream) -> None:
        http = h11.Connection(h11.SERVER, REQUEST_BYTES_MAX)
        request_headers: dict[bytes, bytes] = {}
        with contextlib.suppress(h11.ProtocolError, trio.BrokenResourceError):
            while not isinstance(event := http.next_event(), h11.ConnectionClosed):
                if event is h11.NEED_DATA:
                    http.receive_data(await stream.receive_some())
                elif isinstance(event, h11.Request):
                    request_headers = dict(event.headers)
                elif isinstance(event, h11.EndOfMessage):
                    status, headers = await self._answer(request_headers)
                    headers += [(b"content-length", b"0"), *([(b"connection", b"close")] if self._stopping else [])]
                    await stream.send_all(http.send(h11.Response(status_code=status, headers=headers)))
                    http.send(h11.EndOfMessage())
                    http.start_next_cycle()  # raises if the connection cannot be reused

    async def _answer(self, request_headers: dict[bytes, bytes]) -> tuple[int, Headers]:
        tenant, name, address = (
            request_headers.get(name.encode(), b"").decode("latin-1") for name in (TENANT, FILE, CLIENT)
        )
        try:
            file = self._file(tenant, name)
        except (OSError, ValueError):
            return HTTPStatus.SERVICE_UNAVAILABLE, []
        status = HTTPStatus.UNAUTHORIZED
        (user, colon, password) = _login(request_headers).partition(b":")
        if colon:
            status = await self._checker.decide(file, _client(address), user, password)
        if status == HTTPStatus.OK:
            return status, [(USER.encode(), user)]
        if status == HTTPStatus.UNAUTHORIZED:
            return status, [(b"www-authenticate", f'Basic realm="{REALM}", charset="UTF-8"'.encode())]
        return status, [(b"retry-after", b"1")]

    def _file(self, tenant: str, name: str) -> UsersFile:
        """Loads a users file, and caches it by name, which changes with its content."""
        if name not in self._files:
            paths_by_name = {path.name: path for path in self._folder.glob(f"{FILE_PREFIX}*")}
            if name not in paths_by_name:
                raise FileNotFoundError(name)
            self._files = {
                cached_name: file for cached_name, file in self._files.items() if cached_name in paths_by_name
            }
            self._files[name] = UsersFile(tenant, json.loads(paths_by_name[name].read_bytes()))
        return self._files[name]


def _login(request_headers: dict[bytes, bytes]) -> bytes:
    """Returns the request's USER:PASSWORD, or b"" if it has none."""
    scheme, _, encoded = request_headers.get(b"authorization", b"").partition(b" ")
    try:
        return base64.b64decode(encoded.strip(), validate=True) if scheme.lower() == b"basic" else b""
    except ValueError:
        return b""


def _client(address: str) -> str:
    """Returns the key that identifies a client. For IPv6 that is the /64, since one client has a whole network."""
    with contextlib.suppress(ValueError):
        if ":" in address and "." not in address:
            return ipaddress.ip_address(address).packed[:8].hex()
    return address


async def _compare_in_child(password: bytes, hashed: str) -> bool:
    """Compares in a child process, since some hashes hold the GIL and a thread cannot be stopped. Raises OSError."""
    if not (pid := os.fork()):
        status = _FAILED
        try:
            signal.alarm(CHECK_S_MAX)
            os.closerange(3, resource.getrlimit(resource.RLIMIT_NOFILE)[0])
            os.nice(NICENESS)
            status = _MATCHES if hashes.matches(password, hashed) else _DIFFERS
        finally:
            os._exit(status)
    try:
        with os.fdopen(os.pidfd_open(pid), "rb", 0) as pidfd:
            await trio.lowlevel.wait_readable(pidfd)
    finally:
        os.kill(pid, signal.SIGKILL)  # the pid cannot be reused until it is reaped
        status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])  # noqa: ASYNC222 - it has ended
    if status not in (_MATCHES, _DIFFERS):
        print(f"password checker: a check has ended with status {status}", file=sys.stderr)  # noqa: T201
        raise ChildProcessError
    return status == _MATCHES


def main(folder: str, user_id: str, descriptor: str) -> None:
    """Prints its process id when it is ready, and serves once the daemon has recorded that and sent a line."""
    hashes.load_all()
    trio.run(trio.lowlevel.checkpoint)
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    os.setgroups([])
    os.setgid(int(user_id))
    os.setuid(int(user_id))
    gc.freeze()
    print(os.getpid(), flush=True)  # noqa: T201
    if sys.stdin.readline():
        trio.run(Server(Path(folder)).run, socket.socket(fileno=int(descriptor)))
