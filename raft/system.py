"""Wraps the operating system services that a member uses, so that simulations can replace them."""

from __future__ import annotations

import sqlite3
from collections.abc import Awaitable, Callable
from pathlib import Path

import trio

from raft.database import open_database
from raft.link import TlsConnection, TlsSource, tls_handshake
from raft.readiness import Readiness, Waker
from raft.reserve import Reserve
from raft.settings import RaftSettings


class System:
    """Provides a thread, a database file and TLS connections."""

    async def run_thread(self, main: Callable[[], Awaitable[None]]) -> None:
        """Runs `main` in a trio loop of its own. Cannot be cancelled: it returns when `main` does."""
        await trio.to_thread.run_sync(trio.run, main, limiter=trio.CapacityLimiter(1), thread_name="raft")

    def open_database(self, path: Path) -> sqlite3.Connection:
        return open_database(path)

    def reserve(self, database: sqlite3.Connection, path: Path) -> Callable[[float], None]:
        """Returns a function that sets space aside in case the disk fills up.

        Call that function with the current time, between transactions.
        """
        return Reserve(database, path).maintain

    def waker(self) -> Waker:
        """Returns a Waker, with which the main thread wakes the Raft thread."""
        return Waker()

    def readiness(self) -> Readiness:
        return Readiness()

    async def listen(self, address: str, port: int) -> list[trio.SocketListener]:
        """Opens the listeners. Raises OSError if the port is taken."""
        is_wildcard = address == "::"  # IPv4 too, for which trio has a listener of its own
        return await trio.open_tcp_listeners(port, host=None if is_wildcard else address)

    async def connect(self, address: str, port: int) -> trio.SocketStream:
        return await trio.open_tcp_stream(address, port)

    async def secure(
        self, stream: trio.SocketStream, tls: TlsSource, settings: RaftSettings, server_side: bool
    ) -> TlsConnection:
        """Performs the TLS handshake; see `link.tls_handshake`."""
        context = tls.server_context() if server_side else tls.client_context()
        return await tls_handshake(stream, context, settings, server_side)
