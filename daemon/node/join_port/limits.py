"""How much of the join port strangers may use: connections at once, and guesses of tokens."""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Callable
from dataclasses import dataclass


@dataclass(frozen=True)
class JoinLimits:
    """Bounds of one join server."""

    connections_max: int = 64
    connections_per_address_max: int = 16
    exchange_ms_max: int = 10_000  # handshake, greeting and request of one connection
    register_ms_max: int = 20_000  # the leader's part, a commit included
    relay_connect_ms_max: int = 3_000
    relay_ms_max: int = 35_000  # above the two of the leader together
    relay_bytes_max: int = 2 << 20  # each way
    wrong_tokens_max: int = 10  # from one address in one window
    wrong_token_window_ms: int = 60_000
    wrong_token_addresses_max: int = 1024  # remembered


class Tally:
    """Counts by key in windows of fixed length; pure, time is an argument."""

    def __init__(self, count_max: int, window_ms: int, keys_max: int) -> None:
        self._count_max, self._window_ms, self._keys_max = count_max, window_ms, keys_max
        self._counts: OrderedDict[str, tuple[float, int]] = OrderedDict()  # window's begin in ms, count

    def wait_ms(self, key: str, now_ms: float) -> float:
        """How long `key` has to wait before it may try again; 0: it may now."""
        begun_ms, count = self._counts.get(key, (now_ms, 0))
        return max(0.0, begun_ms + self._window_ms - now_ms) if count >= self._count_max else 0.0

    def note(self, key: str, now_ms: float) -> None:
        """Counts one. Beyond the bound, the key that was counted longest ago is forgotten."""
        begun_ms, count = self._counts.pop(key, (now_ms, 0))
        if now_ms - begun_ms >= self._window_ms:
            begun_ms, count = now_ms, 0
        self._counts[key] = (begun_ms, count + 1)
        while len(self._counts) > self._keys_max:
            self._counts.popitem(last=False)


@dataclass(eq=False)
class Connection:
    address: str
    close: Callable[[], None]


class Connections:
    """The open connections of a port. When it is full, a new one displaces the oldest of the address that has the
    most, so that idle connections cannot keep anybody out."""

    def __init__(self, limits: JoinLimits) -> None:
        self._limits = limits
        self._open: dict[Connection, None] = {}  # oldest first

    def admit(self, connection: Connection, relays: bool) -> bool:
        """`relays`: it comes from a voter, which speaks for many addresses and has limited each of them."""
        counts = Counter(each.address for each in self._open)
        if not relays and counts[connection.address] >= self._limits.connections_per_address_max:
            return False
        if len(self._open) >= self._limits.connections_max:
            oldest = max(self._open, key=lambda each: counts[each.address])
            self.remove(oldest)
            oldest.close()
        self._open[connection] = None
        return True

    def count(self, address: str) -> int:
        return sum(each.address == address for each in self._open)

    def remove(self, connection: Connection) -> None:
        self._open.pop(connection, None)
