"""Limits the work that DNS clients can cause. Pure: callers pass the time.

Each client has a token bucket of points. A cached answer costs one point and any other several. Uncached answers also
share a budget of CPU time. Both budgets accumulate, to allow bursts. Queries over a limit are dropped, which slows the
client down and costs almost nothing.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from net.dns.answers import AnswerCache, Packets

WINDOW_SECONDS = 0.1
POINTS_PER_WINDOW = 2_000  # 20,000 cached answers a second
POINTS_MAX = 20_000
UNCACHED_POINTS = 10  # the cost of an uncached answer, which allows 2,000 a second
UNCACHED_CPU_SHARE_MAX = 0.5  # the share of a core that uncached answers may use, for all clients together
UNCACHED_CPU_SECONDS_MAX = 1.0  # the most CPU time that can accumulate
CLIENTS_MAX = 65_536


@dataclass(slots=True)
class ClientState:
    """Holds one client's remaining budget and its cached answers."""

    address: str
    points: int = POINTS_MAX
    packets: dict[bytes, Packets] = field(default_factory=dict)
    cache: AnswerCache | None = None  # the version of the cache that `packets` belongs to


class Limits:
    """Tracks the budgets of one socket's clients, keyed by their address as an integer."""

    def __init__(self) -> None:
        self.clients: dict[int, ClientState] = {}
        self._window_start = 0.0
        self._cpu_seconds_left = UNCACHED_CPU_SECONDS_MAX

    def refill(self, now: float) -> None:
        """Refills the budgets for the elapsed time. Call it once per batch of queries."""
        windows = int((now - self._window_start) / WINDOW_SECONDS)
        if windows < 1:
            return
        self._window_start = now
        seconds_left = self._cpu_seconds_left + windows * WINDOW_SECONDS * UNCACHED_CPU_SHARE_MAX
        self._cpu_seconds_left = min(UNCACHED_CPU_SECONDS_MAX, seconds_left)
        if len(self.clients) > CLIENTS_MAX:
            self.clients.clear()
        for client in self.clients.values():
            client.points = min(POINTS_MAX, max(client.points, 0) + windows * POINTS_PER_WINDOW)

    def charge_uncached(self, client: ClientState) -> bool:
        """Charges for an uncached answer. Returns False if the client's budget or the shared one is exhausted."""
        client.points -= UNCACHED_POINTS
        return client.points >= 0 and self._cpu_seconds_left > 0

    def charge_cpu(self, seconds: float) -> None:
        """Charges the CPU time of an uncached answer to the shared budget."""
        self._cpu_seconds_left -= seconds
