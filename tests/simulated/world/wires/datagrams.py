"""Stands for `net.probes.socket.ProbeSocket`."""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import partial
from typing import TYPE_CHECKING

import trio

from net.probes import frame as frames
from net.probes.socket import PROBE_SECONDS_MAX, OnNote
from tests.simulated.world.sites import host_at, source_address
from tests.simulated.world.wires.tcp import Act, Owner

if TYPE_CHECKING:
    from tests.simulated.world.host import Host

PAYLOAD_BYTES_MAX = 1500 - 28  # of a packet that is not fragmented
CONTENT_BYTES_MAX = frames.NOTE_BYTES_MAX - frames.FRAME_BYTES_MIN  # more is cut off


class SimulatedProbes:
    def __init__(self, owner: Owner, may_ask: Callable[[], Collection[str]], on_note: OnNote | None) -> None:
        self.answered_count = 0
        self.refused_count = 0
        self._owner = owner
        self._host = owner.host
        self._may_ask = may_ask
        self._on_note = on_note or (lambda _: None)

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        wires = self._host.wires
        wires.responder = self
        try:
            task_status.started()
            await trio.sleep_forever()
        finally:
            if wires.responder is self:
                wires.responder = None

    async def probe(
        self,
        address: str,
        size_bytes: int = frames.FRAME_BYTES_MIN,
        dont_fragment: bool = False,
        timeout_seconds: float = PROBE_SECONDS_MAX,
    ) -> float | None:
        data = frames.request(bytes(frames.NONCE_BYTES), size_bytes)
        if dont_fragment and len(data) > PAYLOAD_BYTES_MAX:
            await trio.lowlevel.checkpoint()
            return None
        sent_s = trio.current_time()
        return None if await self._ask(address, None, timeout_seconds) is None else trio.current_time() - sent_s

    async def tell(self, address: str, content: bytes, timeout_seconds: float) -> bytes | None:
        return await self._ask(address, content[:CONTENT_BYTES_MAX], timeout_seconds)

    async def _ask(self, address: str, note: bytes | None, timeout_seconds: float) -> bytes | None:
        host, answers, answered = self._host, [], trio.Event()
        if host.wires.responder is not self:
            return None
        far = _host_with(host, address)
        source = source_address(host, address)

        def hear(content: bytes) -> None:
            if source_address(host, address) == source:
                self._receive(lambda: (answers.append(content), answered.set()))

        def arrive() -> None:
            if (responder := far.wires.responder) is not None:
                responder._receive(partial(responder._answer, host, source, note, hear))

        if far is not None:
            send(host, far, arrive)
        with trio.move_on_after(timeout_seconds):
            await answered.wait()
        return answers[0] if answers else None

    def _receive(self, handle: Act) -> None:
        self._host.processor.take_datagram(partial(self._owner.run, handle))

    def _answer(self, asker: Host, source: str, note: bytes | None, hear: Callable[[bytes], None]) -> None:
        if source not in self._may_ask():
            self.refused_count += 1
            return
        content = b"" if note is None else self._owner.context().run(self._on_note, note)
        if content is not None:
            self.answered_count += 1
            send(self._host, asker, partial(hear, content[:CONTENT_BYTES_MAX]))


def _host_with(source: Host, address: str) -> Host | None:
    """The overlay reaches a host's tunnel address only where the underlay reaches the host."""
    if (far := host_at(source, address)) is not None:
        return far
    known = source.kernel.applied.hosts if source.kernel.applied is not None else ()
    through = [host_at(source, each.address) for each in known if each.tunnel_address == address]
    return next(
        (each for each in through or source.links.hosts if each and address in each.wires.other_addresses), None
    )


def send(source: Host, target: Host, arrive: Act) -> None:
    links = source.links
    if not source.wires.drops_datagrams and not target.wires.drops_datagrams and links.passes(source, target):
        source.simulation.later(links.latency_s(source, target), arrive)
