"""Probes the kernels of hosts that miss their heartbeats, to find out whether they are alive.

The kernel answers a TCP connection to fairwayd's port whatever fairwayd does: it accepts if fairwayd hangs or is
starting, and refuses (RFC 9293, 3.10.7.1) if it is not running. A host that has no power, or that a partition cuts
off, does neither.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

import trio

from proto import objects_pb2 as objects
from proto.process.sockets import Sockets
from proto.rules.paths import AddressOf, as_given

ANSWER_TIMEOUT_S_MAX = 1.0
PROBES_AT_ONCE_MAX = 512  # the rest wait for the next round


class HostProber:
    """Records when each node's probe last succeeded (`answered_s`) and failed (`unanswered_s`). `down_s` is the silence
    after which a host is down: a probe that starts after half of it ends in time."""

    def __init__(
        self, clock: Callable[[], float], down_s: float, sockets: Sockets, address_of: AddressOf = as_given
    ) -> None:
        self.answered_s: dict[str, float] = {}
        self.unanswered_s: dict[str, float] = {}
        self._clock = clock
        self._sockets = sockets
        self._address_of = address_of
        self._timeout_s = min(down_s / 3, ANSWER_TIMEOUT_S_MAX)
        self._probed_s: dict[str, float] = {}
        self._in_flight: set[str] = set()

    def probe_hosts(
        self,
        nursery: trio.Nursery,
        nodes: Iterable[objects.Node],
        longer_s: Callable[[objects.Node], float] = lambda _: 0.0,
    ) -> None:
        """Starts probes of the hosts not probed just now, longest waiting first, and returns at once. `longer_s`
        gives the extra time between a host's probes."""
        now_s = self._clock()

        def waited_s(node: objects.Node) -> float:
            return now_s - self._probed_s.get(node.meta.id, float("-inf"))

        due_nodes = [
            node
            for node in nodes
            if node.meta.id not in self._in_flight and waited_s(node) >= self._timeout_s + longer_s(node)
        ]
        for node in sorted(due_nodes, key=waited_s, reverse=True)[: PROBES_AT_ONCE_MAX - len(self._in_flight)]:
            self._probed_s[node.meta.id] = now_s
            self._in_flight.add(node.meta.id)
            nursery.start_soon(self._probe, node.meta.id, node.address, node.api_port)

    async def _probe(self, node_id: str, address: str, port: int) -> None:
        try:
            answered = await self._sockets.answers(self._address_of(node_id, address), port, self._timeout_s)
            outcome = self.answered_s if answered else self.unanswered_s
            outcome[node_id] = self._clock()
        finally:
            self._in_flight.discard(node_id)
