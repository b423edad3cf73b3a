"""Defines the interface and helpers of the built-in hooks, the programs that update DNS records at providers."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Protocol

Records = Mapping[str, Sequence[str]]  # values by record type; TXT values have no quotes


class Failure(Exception):
    """Reports a hook's failure with a message that is shown to operators."""


class Provider(Protocol):
    """Manages DNS records, configured by the hook's variables. Names have no trailing dot. Methods raise Failure."""

    def replace(self, name: str, records: Records, ttl_s: int) -> None:
        """Replaces the records of the given types only, without ever leaving the name empty."""

    def texts(self, name: str) -> list[str]:
        """Returns the name's current TXT records, bypassing all caches."""

    def add_text(self, name: str, value: str, ttl_s: int) -> None:
        """Adds one TXT record if it is missing, and leaves the name's others as they are."""

    def remove_text(self, name: str, value: str) -> None:
        """Removes one TXT record if it exists, and leaves the name's others as they are."""


def possible_zones(name: str) -> Iterator[str]:
    """Yields the zones that could contain the name, most specific first."""
    labels = name.split(".")
    return (".".join(labels[first:]) for first in range(len(labels) - 1) if labels[first][0] not in "*_")
