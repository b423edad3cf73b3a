"""Limits unauthenticated connections to the Raft port, and logs refusals at a bounded rate."""

from __future__ import annotations

import logging
from collections import OrderedDict

log = logging.getLogger(__name__)

REPEAT_S_MIN = 60.0  # between log lines for the same refusal
REMEMBERED_MAX = 256  # (peer, reason) pairs; the least recent is evicted
LINES_MINUTE_MAX = 20  # across all refusals, since there can be many addresses
TEXT_CHARACTERS_MAX = 200


class Refusals:
    """Counts and logs refused connections in the Raft thread."""

    def __init__(self) -> None:
        # (peer, reason) -> (when it was last logged, repeats since then)
        self._said: OrderedDict[tuple[str, str], tuple[float, int]] = OrderedDict()
        self._minute_start = float("-inf")
        self._line_count = 0

    def note(self, peer: str, reason: str, now: float) -> bool:
        """Counts a refusal of a node id or address, and returns whether it was logged. `now` is monotonic seconds."""
        key = (peer[:TEXT_CHARACTERS_MAX], reason[:TEXT_CHARACTERS_MAX])
        logged_at, repeats = self._said.pop(key, (float("-inf"), 0))
        should_log = now - logged_at >= REPEAT_S_MIN and self._may_log(now)
        self._said[key] = (now, 0) if should_log else (logged_at, repeats + 1)
        if len(self._said) > REMEMBERED_MAX:
            self._said.popitem(last=False)
        if should_log:
            suffix = f" ({repeats} times more since it was last said)" if repeats else ""
            log.warning("raft port: refused %s: %s%s", *key, suffix)
        return should_log

    def _may_log(self, now: float) -> bool:
        if now - self._minute_start >= 60.0:
            self._minute_start = now
            self._line_count = 0
        self._line_count += 1
        return self._line_count <= LINES_MINUTE_MAX


class HandshakeLimiter:
    """Limits unauthenticated connections per address, so that one address cannot crowd out the others."""

    def __init__(self, address_max: int) -> None:
        self._open_counts: dict[str, int] = {}
        self._address_max = address_max

    def enter(self, address: str) -> bool:
        """Admits a connection and returns True, unless the address is at its limit. Call `leave` if it was admitted."""
        count = self._open_counts.get(address, 0)
        if count >= self._address_max:
            return False
        self._open_counts[address] = count + 1
        return True

    def leave(self, address: str) -> None:
        count = self._open_counts[address] - 1
        if count:
            self._open_counts[address] = count
        else:
            del self._open_counts[address]
