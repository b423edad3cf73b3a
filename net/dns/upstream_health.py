"""Decides which upstream DNS server to query first: in the given order, with unresponsive ones last. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from proto.process.backoff import delay_after

SILENCE_SECONDS_FIRST = 2.0
SILENCE_SECONDS_MAX = 60.0
SERVERS_MAX = 1024


@dataclass(slots=True)
class _Server:
    silences: int = 0  # consecutive timeouts
    avoid_until: float = 0.0
    # Whether the server echoes the question's letter case. If not, random case gives no protection against forgery.
    repeats_case: bool = True


class ServerHealth:
    """Tracks how upstream servers have responded. Times are in seconds."""

    def __init__(self) -> None:
        self._servers: dict[str, _Server] = {}

    def order(self, servers: Sequence[str], now: float) -> list[str]:
        """Returns all servers, with unresponsive ones last until they are due for a retry."""

        def rank(server: str) -> float:
            state = self._servers.get(server)
            return state.avoid_until if state is not None and state.avoid_until > now else 0.0

        return sorted(servers, key=rank)

    def is_suspect(self, server: str) -> bool:
        """Returns whether the server left its last query unanswered."""
        return (state := self._servers.get(server)) is not None and state.silences > 0

    def answered(self, server: str) -> None:
        state = self._servers.get(server)
        if state is not None:
            state.silences = 0
            state.avoid_until = 0.0

    def was_silent(self, server: str, now: float) -> None:
        """Avoids the server for a time that doubles with each consecutive timeout."""
        state = self._server_state(server)
        if now < state.avoid_until:
            return  # concurrent queries count as one timeout
        state.silences += 1
        state.avoid_until = now + delay_after(state.silences, SILENCE_SECONDS_FIRST, SILENCE_SECONDS_MAX)

    def repeats_case(self, server: str) -> bool:
        state = self._servers.get(server)
        return state is None or state.repeats_case

    def changed_case(self, server: str) -> None:
        self._server_state(server).repeats_case = False

    def _server_state(self, server: str) -> _Server:
        if len(self._servers) >= SERVERS_MAX and server not in self._servers:
            self._servers.clear()
        return self._servers.setdefault(server, _Server())
