"""Serves DNS over UDP and TCP at the tasks' gateway address and at the host's tunnel address."""

from __future__ import annotations

import logging
import socket as plain_socket
from collections.abc import Callable

import trio

from net.dns.answers import Answers
from net.dns.forwarder import Upstream
from net.dns.tcp import CONNECTIONS_MAX, TcpService
from net.dns.udp import UdpService
from net.dns_ports import DNS_PORT
from net.model import Counters
from proto.process.background_loops import innermost
from proto.process.backoff import Backoff

log = logging.getLogger(__name__)

_REBIND_SECONDS_FIRST = 0.5
_REBIND_SECONDS_MAX = 30.0
_IP_FREEBIND = 15
_RECEIVE_BUFFER_BYTES = 1 << 20


class NameServer:
    """Answers cluster names from `answers` and forwards other queries to `upstream`, which must be running."""

    def __init__(self, answers: Answers, upstream: Upstream, counters: Counters, port: int = DNS_PORT) -> None:
        self._port = port
        self._answers = answers
        self._upstream = upstream
        self._counters = counters
        self._tcp = TcpService(answers, upstream, counters)

    async def serve(self, address: str, on_bound: Callable[[], None] = lambda: None) -> None:
        """Serves at an address until cancelled. Logs socket errors and retries."""
        backoff = Backoff(_REBIND_SECONDS_FIRST, _REBIND_SECONDS_MAX)
        while True:
            started = trio.current_time()
            try:
                await self._serve_once(address, on_bound)
            except* OSError as group:
                if trio.current_time() - started > _REBIND_SECONDS_MAX:
                    backoff.reset()
                error = innermost(group)
                log.warning(
                    "serve names at %s port %d: %s; next try in %.1f s", address, self._port, error, backoff.delay
                )
            await trio.sleep(backoff.next())

    async def _serve_once(self, address: str, on_bound: Callable[[], None]) -> None:
        with (
            _open(plain_socket.SOCK_DGRAM, address, self._port) as datagrams,
            trio.socket.from_stdlib_socket(_open(plain_socket.SOCK_STREAM, address, self._port)) as listener,
        ):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._tcp.run, listener)
                nursery.start_soon(UdpService(datagrams, self._answers, self._upstream, self._counters).run)
                on_bound()


def _open(kind: int, address: str, port: int) -> plain_socket.socket:
    """Returns a bound socket. The address need not exist yet, and may be removed and added again."""
    socket = plain_socket.socket(plain_socket.AF_INET, kind)
    try:
        socket.setsockopt(plain_socket.SOL_IP, _IP_FREEBIND, 1)
        socket.setsockopt(plain_socket.SOL_SOCKET, plain_socket.SO_REUSEPORT, 1)  # shared with net/dns/interim.py
        if kind == plain_socket.SOCK_STREAM:
            socket.setsockopt(plain_socket.SOL_SOCKET, plain_socket.SO_REUSEADDR, 1)
        else:
            socket.setsockopt(plain_socket.SOL_SOCKET, plain_socket.SO_RCVBUF, _RECEIVE_BUFFER_BYTES)
        socket.bind((address, port))
        if kind == plain_socket.SOCK_STREAM:
            socket.listen(CONNECTIONS_MAX)
    except BaseException:
        socket.close()
        raise
    return socket
