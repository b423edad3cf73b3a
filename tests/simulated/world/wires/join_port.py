"""Stands for the blocking sockets with which the command line reaches a join port. TLS is the real one."""

from __future__ import annotations

import contextlib
import ssl
from collections.abc import Callable
from functools import partial
from typing import Any

from tests.simulated.world.wires.tcp import End

Wait = Callable[[Callable[[], object], float], None]  # until a condition holds, or for that many seconds


class BlockingSocket:
    def __init__(self, end: End, wait: Wait, wake: Callable[[], None]) -> None:
        self._end, self._wait, self._wake = end, wait, wake
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._timeout_s = 0.0
        self._ended = False
        end.on_lost, end.upper = lambda _reason: self._take(None), self

    def secured(self, context: ssl.SSLContext) -> BlockingSocket:
        self._tls = context.wrap_bio(self._incoming, self._outgoing)
        self.getpeercert = self._tls.getpeercert
        self._run(self._tls.do_handshake)
        return self

    def settimeout(self, seconds: float) -> None:
        self._timeout_s = seconds

    def sendall(self, data: bytes) -> None:
        self._run(partial(self._tls.write, data))

    def recv(self, size_bytes: int) -> bytes:
        return self._run(partial(self._tls.read, size_bytes))

    def close(self) -> None:
        self._ended = True
        self._end.close()

    def _run(self, step: Callable[[], Any]) -> Any:
        while True:
            try:
                with contextlib.suppress(ssl.SSLWantReadError):
                    return step()
            finally:
                if (data := self._outgoing.read()) and not self._ended:
                    self._end.send(partial(self._end.peer.upper._take, data))
            self._wait(lambda: self._incoming.pending or self._ended, self._timeout_s)
            if not self._incoming.pending:
                raise ConnectionResetError if self._ended else TimeoutError

    def _take(self, data: bytes | None) -> None:
        if data is None:
            self._ended = True
        else:
            self._incoming.write(data)
        self._wake()
