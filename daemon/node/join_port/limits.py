"""Limits the concurrent connections and token guesses of unauthenticated clients on the join port.

The "join port" is the TCP port on which a voter admits new hosts. A voter that is not the leader relays each connection
to the leader.
"""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Callable
from dataclasses import dataclass


@dataclass(frozen=True)
class JoinPortLimits:
    """Holds the limits of one join server."""

    connections_max: int = 64
    connections_per_address_max: int = 16
    exchange_ms_max: int = 10_000  # for the TLS handshake, the server's first message and the request
    register_ms_max: int = 20_000  # for the leader to register the host, including the Raft commit
    relay_connect_ms_max: int = 3_000
    relay_ms_max: int = 35_000  # longer than exchange_ms_max plus register_ms_max
    relay_bytes_max: int = 2 << 20  # in each direction
    wrong_tokens_max: int = 10  # from one address in one window
    wrong_token_window_ms: int = 60_000
    wrong_token_addresses_max: int = 1024  # how many such addresses are remembered


class AttemptLimiter:
    """Limits attempts per key in fixed windows. The caller passes the time."""

    def __init__(self, count_max: int, window_ms: int, keys_max: int) -> None:
        self._count_max = count_max
        self._window_ms = window_ms
        self._keys_max = keys_max
        self._counts: OrderedDict[str, tuple[float, int]] = OrderedDict()  # start of the window in ms, count

    def wait_ms(self, key: str, now_ms: float) -> float:
        """Returns how long `key` must wait before its next attempt, or 0."""
        window_start_ms, count = self._counts.get(key, (now_ms, 0))
        return max(0.0, window_start_ms + self._window_ms - now_ms) if count >= self._count_max else 0.0

    def note(self, key: str, now_ms: float) -> None:
        """Counts one attempt. With too many keys, the least recently counted one is dropped."""
        window_start_ms, count = self._counts.pop(key, (now_ms, 0))
        if now_ms - window_start_ms >= self._window_ms:
            window_start_ms = now_ms
            count = 0
        self._counts[key] = (window_start_ms, count + 1)
        while len(self._counts) > self._keys_max:
            self._counts.popitem(last=False)


@dataclass(eq=False)
class Connection:
    address: str
    close: Callable[[], None]


class Connections:
    """Tracks the open connections of a port.

    At the limit, a new connection evicts the oldest connection of the address that has the most, so that idle
    connections cannot lock anybody out.
    """

    def __init__(self, limits: JoinPortLimits) -> None:
        self._limits = limits
        self._open: dict[Connection, None] = {}  # oldest first

    def admit(self, connection: Connection, relays: bool) -> bool:
        """Adds the connection if allowed. With `relays`, it is from a voter, which limits its clients itself."""
        counts = Counter(other.address for other in self._open)
        if not relays and counts[connection.address] >= self._limits.connections_per_address_max:
            return False
        if len(self._open) >= self._limits.connections_max:
            oldest = max(self._open, key=lambda other: counts[other.address])
            self.remove(oldest)
            oldest.close()
        self._open[connection] = None
        return True

    def count(self, address: str) -> int:
        return sum(connection.address == address for connection in self._open)

    def remove(self, connection: Connection) -> None:
        self._open.pop(connection, None)
