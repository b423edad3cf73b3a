"""Carries a host's session: over gRPC and datagrams to another host, or by plain calls if this host is the leader.

In a session, the leader sends instructions, and the host sends reports and heartbeats.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Awaitable, Callable
from typing import Any, Protocol

import grpc
import trio

from daemon.node.errors import Refused
from daemon.node.rpc.service import Receive, Send
from net.probes.socket import ProbeSocket
from proto.host_pb2 import HostInstruction, HostReport
from proto.process.grpc_trio import call

logger = logging.getLogger(__name__)

BROKEN = (grpc.aio.AioRpcError, grpc.aio.UsageError, ConnectionAbortedError, Refused)


class Transport(Protocol):
    """Carries one session. `read` and `write` raise one of BROKEN."""

    async def run(self) -> None:
        """Runs as long as the session lasts; cancel it to end the session."""

    async def read(self) -> HostInstruction | None:
        """Returns the next instruction, or None if the leader has ended the session."""

    async def write(self, report: HostReport) -> None: ...

    async def send_heartbeat(self, data: bytes, seconds_max: float) -> bytes | None:
        """Sends a heartbeat datagram (daemon/node/rpc/heartbeats.py), and returns the answer, or None on timeout."""


class RemoteTransport:
    """Connects to a leader on another host. `stream` is a call of Host.Session."""

    def __init__(self, stream: Any, datagrams: ProbeSocket, address: str) -> None:
        self._stream = stream
        self._datagrams = datagrams
        self._address = address

    async def run(self) -> None:
        try:
            await trio.sleep_forever()
        finally:
            self._stream.cancel()

    async def read(self) -> HostInstruction | None:
        instruction = await call(self._stream.read())
        return instruction if isinstance(instruction, HostInstruction) else None

    async def write(self, report: HostReport) -> None:
        await call(self._stream.write(report))

    async def send_heartbeat(self, data: bytes, seconds_max: float) -> bytes | None:
        return await self._datagrams.tell(self._address, data, seconds_max)


class LocalTransport:
    """Connects to the leader in this process: `serve` handles the session, and `answer` its heartbeat datagrams."""

    def __init__(
        self, serve: Callable[[Receive, Send], Awaitable[None]], answer: Callable[[bytes], bytes | None]
    ) -> None:
        self._serve = serve
        self._answer = answer
        self._reports_in, self._reports_out = trio.open_memory_channel[HostReport](1)
        self._instructions_in, self._instructions_out = trio.open_memory_channel[HostInstruction](1)
        self._refusal: Refused | None = None

    async def run(self) -> None:
        with self._instructions_in:
            try:
                await self._serve(self._reports_out.receive, self._instructions_in.send)
            except Refused as refusal:
                self._refusal = refusal
            except Exception:
                logger.exception("this leader's session with its own host failed")

    async def read(self) -> HostInstruction | None:
        with contextlib.suppress(trio.EndOfChannel):
            return await self._instructions_out.receive()
        if self._refusal is not None:
            raise self._refusal
        return None

    async def write(self, report: HostReport) -> None:
        await self._reports_in.send(report)

    async def send_heartbeat(self, data: bytes, seconds_max: float) -> bytes | None:
        return self._answer(data)
