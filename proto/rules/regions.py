"""Defines the names and limits of regions: independent clusters that are paired with each other as "peers". Pure."""

from __future__ import annotations

import re

PEERS_MAX = 32
REPORT_BYTES_MAX = 512 << 10  # for the report in which a region describes itself and its exports to a peer
GATEWAYS_MAX = 32  # a region's hosts that accept calls from other regions
INGRESS_ADDRESSES_MAX = 64

_NAME = re.compile(r"[a-z](?:[a-z0-9-]{0,30}[a-z0-9])?")
# A region's name is the last label in the DNS names of its services, so common top-level domains are reserved. `all`
# stands for every region.
_RESERVED = ("all", "local", "localhost", "internal", "fairway", "arpa", "com", "net", "org")


def region_name_problem(name: str) -> str:
    """Returns an error message for an invalid name, or ""."""
    if not _NAME.fullmatch(name):
        return "use at most 32 lower-case letters, digits and '-', beginning with a letter and not ending in '-'"
    return "that word is reserved" if name in _RESERVED else ""


def account_name(region: str) -> str:
    """Returns the name of a paired region's account. No user or token can have such a name."""
    return f"region/{region}"
