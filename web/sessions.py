"""Tracks who is signed in. Sessions exist only in memory, and each calls the cluster as its own user."""

from __future__ import annotations

import hashlib
import time
from collections.abc import Callable
from dataclasses import dataclass, field

from web.failure import exhausted
from web.upstream import Upstream

SESSIONS_MAX = 1000
OWNER_SESSIONS_MAX = 20


def now_s() -> float:
    """Returns the wall-clock time, which advances while the machine sleeps, unlike the monotonic clock."""
    return time.time_ns() / 1e9


@dataclass
class Session:
    upstream: Upstream  # the session's connection to the cluster
    owner: str = ""  # the account
    key: str = field(default="", repr=False)  # if set, a second secret that must accompany the cookie
    log_out: Callable[[], None] = lambda: None  # logs out at the provider; blocks
    began_s: float = field(default_factory=now_s)
    used_s: float = field(default_factory=now_s)


class Sessions:
    """Stores sessions by the hash of their secret."""

    def __init__(self, age_s_max: float, idle_s_max: float) -> None:
        self._age_s_max = age_s_max
        self._idle_s_max = idle_s_max
        self._sessions: dict[bytes, Session] = {}

    def add(self, secret: str, session: Session) -> None:
        """Adds a session. An owner with too many loses the least recently used one. Raises Failure."""
        self.expire()
        self.end(secret)
        owner_sessions = {digest: other for digest, other in self._sessions.items() if other.owner == session.owner}
        if len(owner_sessions) >= OWNER_SESSIONS_MAX:
            self._end(min(owner_sessions, key=lambda digest: owner_sessions[digest].used_s))
        if len(self._sessions) >= SESSIONS_MAX:
            session.upstream.close()
            raise exhausted(f"{SESSIONS_MAX} sessions are open; try again later")
        self._sessions[_digest(secret)] = session

    def find(self, secret: str) -> Session | None:
        session = self._sessions.get(_digest(secret))
        if session is None or self._has_expired(session):
            self.end(secret)
            return None
        session.used_s = now_s()
        return session

    def end(self, secret: str) -> None:
        self._end(_digest(secret))

    def expire(self) -> None:
        expired = [digest for digest, session in self._sessions.items() if self._has_expired(session)]
        for digest in expired:
            self._end(digest)

    def close(self) -> None:
        for digest in list(self._sessions):
            self._end(digest)

    def _has_expired(self, session: Session) -> bool:
        if session.upstream.is_busy:
            session.used_s = now_s()
        return now_s() - session.began_s > self._age_s_max or now_s() - session.used_s > self._idle_s_max

    def _end(self, digest: bytes) -> None:
        if (session := self._sessions.pop(digest, None)) is not None:
            session.upstream.close()


def _digest(secret: str) -> bytes:
    return hashlib.sha256(secret.encode()).digest()
