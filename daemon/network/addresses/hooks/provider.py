"""What the hooks that ship with Fairway have in common."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Protocol

Records = Mapping[str, Sequence[str]]  # values by type; those of TXT without quotes


class Failure(Exception):
    """Its text is shown to operators."""


class Provider(Protocol):
    """Made from the hook's variables. Names have no dot at their end. Methods raise Failure."""

    def replace(self, name: str, records: Records, ttl_s: int) -> None:
        """Leaves other types alone. The name never is without records meanwhile."""

    def texts(self, name: str) -> list[str]:
        """Its TXT records as they are now, past all caches."""


def possible_zones(name: str) -> Iterator[str]:
    """The nearest first."""
    labels = name.split(".")
    return (".".join(labels[first:]) for first in range(len(labels) - 1) if labels[first][0] not in "*_")
