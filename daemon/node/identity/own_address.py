"""Detects the address at which other hosts most likely reach this one."""

from __future__ import annotations

import ipaddress
import itertools
from collections.abc import Iterable

from daemon.node.errors import Kind, Refused
from proto.process.sockets import Sockets
from proto.rules.addresses import ANYWHERE

OTHERS_MAX = 8  # other hosts to which a route is looked up; one with a route is enough


def own_address(sockets: Sockets) -> str:
    """Returns the source address of the default route. Raises Refused if there is none."""
    for version in (4, 6):
        address = sockets.address_towards(ANYWHERE[version])
        if address is not None:
            return address
    raise Refused(
        "this host has no default route, so its address cannot be found out; give the address that other "
        "hosts reach it by: --address ADDRESS, or advertise_address in [host] of the configuration",
        Kind.NOT_POSSIBLE,
    )


def current_address(sockets: Sockets, configured: str, joined: str, others: Iterable[str] = ()) -> str:
    """Returns this host's current address.

    It prefers `configured`, then `joined` (its address when it joined the cluster) while the host still has it, then
    the source address towards `others` (the other hosts' addresses), then that of the default route. A host may change
    its address, but keeps its node id and its address family.
    """
    if configured:
        return configured
    if joined and sockets.is_own_address(joined):
        return joined
    versions = (ipaddress.ip_address(joined).version,) if joined else (4, 6)
    destinations = [*itertools.islice(others, OTHERS_MAX), *(ANYWHERE[version] for version in versions)]
    source_addresses = map(sockets.address_towards, destinations)
    # If there is no route now, the old address is better than none.
    return next(
        (address for address in source_addresses if address and ipaddress.ip_address(address).version in versions),
        joined,
    )
