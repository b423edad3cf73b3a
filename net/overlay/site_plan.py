"""Plans the routes and packet sizes of the WireGuard tunnel between a cluster's sites (its locations). Pure."""

from __future__ import annotations

from ipaddress import ip_network

from net.netlink.routes import ROUTE_UNICAST, ROUTE_UNREACHABLE, TABLE_MAIN, Route
from net.overlay.wireguard_plan import wireguard_bytes
from proto.rules.paths import SITE_POOL, SITE_POOL_IPV6, site_pool

INTERNET_MTU_BYTES = 1500  # the largest MTU of a path between sites, whatever a host's interface supports
# The daemons' TCP segments are limited to fit a path MTU of 1280 bytes, because a host's connection to the leader must
# work before the path MTU has been measured.
SEGMENT_BYTES_MAX = 1280 - 80 - 60

_HALVES = {pool: tuple(map(str, ip_network(pool).subnets())) for pool in (SITE_POOL, SITE_POOL_IPV6)}
SITE_DESTINATIONS = frozenset(cidr for pool, halves in _HALVES.items() for cidr in (pool, *halves))


def guard_route(address: str) -> Route:
    """Returns the route that keeps traffic from reaching a default gateway unencrypted if the tunnel is missing.

    `address` only selects the family.
    """
    return Route(TABLE_MAIN, site_pool(address), ROUTE_UNREACHABLE, "", 0, "")


def site_routes(address: str, device: int) -> list[Route]:
    """Returns routes that lead both halves of the tunnel's address pool into the tunnel, which overrides `guard_route`.

    `address` is this host's address inside the tunnel.
    """
    halves = _HALVES[site_pool(address)]
    return [Route(TABLE_MAIN, half, ROUTE_UNICAST, "", device, address, 0, SEGMENT_BYTES_MAX) for half in halves]


def device_mtu_bytes(underlay_bytes: int, address: str) -> int:
    """Returns the tunnel's MTU. `underlay_bytes` is the MTU of the host's interface, or 0 if unknown."""
    return min(underlay_bytes or INTERNET_MTU_BYTES, INTERNET_MTU_BYTES) - wireguard_bytes(address)
