"""Addresses with ports, as people write them."""

from __future__ import annotations

import re

from daemon.errors import Refused
from proto.objects_pb2 import NODE_ROLE_VOTER, Node
from proto.rules.addresses import place_text
from raft.store import Store

_HOST_NAME = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9.-]{0,252})")


def parse_place(text: str, default_port: int) -> tuple[str, int]:
    """(host, port) of "host", "host:port", "10.0.0.1:7445", "fd00::1" or "[fd00::1]:7445". Raises Refused."""
    text = text.strip()
    bracketed = re.fullmatch(r"\[([0-9A-Fa-f:.]+)\](?::([0-9]+))?", text)
    if bracketed:
        host, port = bracketed[1], bracketed[2]
    elif text.count(":") > 1:
        host, port = text, None  # a bare IPv6 address
    else:
        host, separator, rest = text.partition(":")
        port = rest if separator else None
    number = int(port) if port and port.isascii() and port.isdecimal() else None
    well_formed = _HOST_NAME.fullmatch(host) or re.fullmatch(r"[0-9A-Fa-f:.]+", host)
    if not well_formed or (port is not None and (number is None or not 0 < number < 65_536)):
        raise Refused(f"{text!r} is not an address: write HOST, HOST:PORT or [IPV6]:PORT")
    return host, number if number is not None else default_port


def voter_addresses(store: Store) -> list[str]:
    """host:port of the API of each voter."""
    voters = (node for node in store.table(Node) if node.role == NODE_ROLE_VOTER)
    return [place_text(node.address, node.api_port) for node in sorted(voters, key=lambda node: node.meta.name)]
