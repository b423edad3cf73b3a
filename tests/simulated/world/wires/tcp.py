"""Connections between simulated hosts. A packet is a function that runs at the far end when it arrives."""

from __future__ import annotations

import contextvars
import errno
import math
import os
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from tests.simulated.world.simulation import Process
from tests.simulated.world.sites import host_at, source_address

if TYPE_CHECKING:
    from tests.simulated.world.host import Host

Act = Callable[[], object]

LOCAL_LATENCY_S = 0.0002  # of a Unix socket
RETRANSMIT_S = 0.2  # doubles with each try
SYN_RETRANSMIT_S = 1.0
UNACKNOWLEDGED_S_MAX = 900.0
UNACKNOWLEDGED_PACKETS_MAX = 10  # the initial congestion window
CLOSED, RESET, TIMED_OUT = "Socket closed", os.strerror(errno.ECONNRESET), os.strerror(errno.ETIMEDOUT)


class Owner:
    """A process as the owner of sockets. Without a process it is the test, which is never frozen or killed."""

    def __init__(self, host: Host, process: Process | None) -> None:
        self.host = host
        self.simulation = host.simulation
        self.process = process
        self.ends: dict[End, None] = {}
        self._held: deque[Act] = deque()
        if process is not None:
            process.at_exit(self._exit)

    def run(self, act: Act) -> None:
        """Calls `act` now, or in order after the thaw of a frozen process, or never."""
        process = self.process
        if process is None or not (process.frozen or self._held):
            act()
        elif process.alive:
            self._held.append(act)
            if len(self._held) == 1:
                self.context().run(self.simulation.nursery.start_soon, self._catch_up)

    def later(self, seconds: float, act: Act) -> None:
        self.simulation.later(seconds, partial(self.run, act))

    def context(self) -> contextvars.Context:
        """For product code that is called outside a task: it has the host's clock."""
        return self.process.context.copy() if self.process is not None else contextvars.Context()

    def listen(self, place: int | str, accept: Callable[[End], None]) -> None:
        """`place`: a port, or the path of a Unix socket. Raises OSError."""
        if place in self.host.wires.listeners:
            raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
        self.host.wires.listeners[place] = self, accept

    def stop_listening(self, place: int | str) -> None:
        listeners = self.host.wires.listeners
        if place in listeners and listeners[place][0] is self:
            del listeners[place]

    async def _catch_up(self) -> None:
        while self._held and self.process.alive:
            self._held[0]()
            self._held.popleft()

    def _exit(self) -> None:
        for place in list(self.host.wires.listeners):
            self.stop_listening(place)
        for end in list(self.ends):
            end.close()


class End:
    """One end of a connection: what it sends arrives in order, and waits for a path as TCP retransmits it."""

    def __init__(self, owner: Owner, address: str | None, place: int | str) -> None:
        """`address`: None for a Unix socket. `place`: of the server."""
        self.owner = owner
        self.address = address
        self.peer: End
        self.upper: Any = None  # the protocol that uses it, whose methods the peer sends
        self.open = True
        self.heard_s = owner.simulation.now_s
        self.timeout_s = UNACKNOWLEDGED_S_MAX  # TCP_USER_TIMEOUT
        self.on_lost: Callable[[str], object] = lambda _reason: None
        self._place = place
        self._host = owner.host
        self._simulation = owner.simulation
        self._boot = owner.host.boots
        self._queue: deque[tuple[float, Act]] = deque()
        self._sent_s = self._due_s = -1.0
        self._stalled_s: float | None = None
        self._credit = 0  # of packets that still leave while none is acknowledged
        self._has_reset = False
        owner.ends[self] = None

    def send(self, act: Act) -> None:
        """`act` runs in the peer's process."""
        if self.open:
            self._transmit(partial(self.peer._arrive, act))

    def close(self) -> None:
        """What was sent is still delivered."""
        if self.open:
            self._forget()
            self._transmit(partial(self.peer._closed_by_peer, CLOSED))

    def lose(self, reason: str) -> None:
        """Drops the connection without a word to the peer, and tells the owner."""
        self._queue.clear()
        self._end_stall()
        self._closed_by_peer(reason)

    def _forget(self) -> None:
        self.open = False
        del self.owner.ends[self]

    def _closed_by_peer(self, reason: str) -> None:
        if self.open:
            self._forget()
            self.owner.run(lambda: self.on_lost(reason))

    def _arrive(self, act: Act) -> None:
        if self.open:
            self.heard_s = self._simulation.now_s
            self.owner.run(act)
        elif not self._has_reset:
            if self._boot != self._host.boots:
                self._boot = self._host.boots
                self.lose(RESET)
            self._has_reset = True
            self._transmit(partial(self.peer._closed_by_peer, RESET))

    def _transmit(self, packet: Act) -> None:
        now_s = self._simulation.now_s
        if now_s != self._sent_s:  # what is sent at one instant travels together
            local = self.address is None
            latency_s = LOCAL_LATENCY_S if local else self._host.links.latency_s(self._host, self.peer._host)
            self._sent_s, self._due_s = now_s, max(self._due_s, now_s + latency_s)
            self._simulation.later(self._due_s - now_s, partial(self._deliver, self._due_s))
        self._queue.append((self._due_s, packet))

    def _reaches_peer(self) -> bool:
        if self.address is None:
            return True
        host, far = self._host, self.peer._host
        if host.site.name or host.kernel.site_device is not None:
            through_router = self.peer.address == far.site.outside_address  # which knows the connection
            if not through_router and host_at(host, self.peer.address) is not far:
                return False
        elif host.address != self.address or far.address != self.peer.address:
            return False
        return host.links.passes(host, far) and self._place not in host.links.dropped_ports

    def _deliver(self, until_s: float) -> None:
        queue = self._queue
        if self._boot != self._host.boots and self.address is not None:
            queue.clear()
        while queue and queue[0][0] <= until_s:
            passes = self._reaches_peer()
            if self._stalled_s is None and not (passes and self.peer._reaches_peer()):
                self._stall()
            if self._stalled_s is not None:
                self._credit = self._credit - 1 if passes else -1
                if self._credit < 0:
                    return
            queue.popleft()[1]()

    def _stall(self) -> None:
        self._stalled_s = since_s = self._simulation.now_s
        self._credit = UNACKNOWLEDGED_PACKETS_MAX
        self._host.links.on_change.append(self._path_changed)
        give_up_s = 2 * RETRANSMIT_S + self.timeout_s  # Linux counts from the first retransmission after a loss probe
        self._simulation.later(give_up_s, lambda: self._stalled_s == since_s and self.lose(TIMED_OUT))

    def _end_stall(self) -> None:
        if self._stalled_s is not None:
            self._stalled_s = None
            self._host.links.on_change.remove(self._path_changed)

    def _path_changed(self) -> None:
        if self._stalled_s is not None:
            waited_s = self._simulation.now_s - self._stalled_s
            tries = math.floor(math.log2(waited_s / RETRANSMIT_S + 1)) + 1
            self._simulation.later(max(RETRANSMIT_S * (2**tries - 1) - waited_s, 0.0), self._retransmit)

    def _retransmit(self) -> None:
        if self._stalled_s is not None and self._reaches_peer() and self.peer._reaches_peer():
            self._end_stall()
            self._deliver(self._simulation.now_s)


class Dial:
    """Connects until it is answered or cancelled. `answered` gets the new end, or None if the connection is refused."""

    def __init__(self, owner: Owner, address: str | None, place: int | str, answered: Callable[[End | None], object]):
        """`address`: None for the Unix socket at `place`."""
        self.cancelled = False
        self._owner, self._address, self._place, self._answered = owner, address, place, answered
        if address is None:
            owner.simulation.later(LOCAL_LATENCY_S, partial(self._accept, owner.host))
        else:
            self._knock(SYN_RETRANSMIT_S)

    def _knock(self, again_s: float) -> None:
        owner, host = self._owner, self._owner.host
        if self.cancelled or not (owner.process is None or owner.process.alive):
            return
        far = host_at(host, self._address)

        def come_back() -> None:
            there = far is not None and host_at(host, self._address) is far
            reached = there and self._place not in host.links.dropped_ports
            if reached and passes(host, far) and passes(far, host):
                self._accept(far)
            else:
                owner.simulation.later(max(again_s - round_trip_s, 0.0), partial(self._knock, 2 * again_s))

        passes, latency_s = host.links.passes, host.links.latency_s
        round_trip_s = 0.0 if far is None else latency_s(host, far) + latency_s(far, host)
        owner.simulation.later(round_trip_s, come_back)

    def _accept(self, far: Host) -> None:
        owner = self._owner
        if self.cancelled or not (owner.process is None or owner.process.alive):
            return
        if self._place not in far.wires.listeners:
            self._answered(None)
            return
        listener, accept = far.wires.listeners[self._place]
        near_end = End(owner, self._address and source_address(owner.host, self._address), self._place)
        far_end = End(listener, self._address, self._place)
        near_end.peer, far_end.peer = far_end, near_end
        accept(far_end)
        self._answered(near_end)
