"""Accounts and tenants wait until no host runs a build without them. Pure."""

from __future__ import annotations

from daemon.state.level import require_level
from raft.features import ACCESS_LEVEL
from raft.store import Store


def require_access_level(store: Store, what: str) -> None:
    """Older builds take every caller for an admin, and ignore tenants."""
    require_level(store, ACCESS_LEVEL, what)
