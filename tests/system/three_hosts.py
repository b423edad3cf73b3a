"""The hosts of the shared lab."""

from __future__ import annotations

HOSTS = ("host-1", "host-2", "host-3")


def others(host: str) -> list[str]:
    return [name for name in HOSTS if name != host]
