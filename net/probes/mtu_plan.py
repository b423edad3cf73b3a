"""Chooses the packet sizes for path MTU discovery, and derives route MTUs from the results. Pure.

Sizes are those of whole IP packets on the underlay. If a path carries small packets but not the overlay's largest, its
limit is found by repeatedly dividing the range. Such a path is probed in every round until it recovers, and the search
is repeated occasionally in case the limit has grown.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from net.model import DesiredNetwork, Host
from net.overlay.plan import TUNNEL_OVERHEAD_BYTES, TUNNEL_OVERHEAD_IPV6_BYTES
from net.overlay.wireguard_plan import overhead_bytes

ROUND_SECONDS = 2.0
HOSTS_PER_ROUND_MAX = 8
REDUCED_PER_ROUND_MAX = 8
SEARCH_AGAIN_SECONDS = 30.0
COPIES = 3  # probes of a size that must be lost before it counts as too large
SECTIONS = 8  # each search step splits the range into this many parts, so three steps cover 512 sizes
PROBE_SECONDS_MAX = 0.5
SEARCH_PROBE_SECONDS_MIN = 0.1
SEARCH_PROBE_ROUND_TRIPS = 10

# The sizes that every path must carry (RFC 791: 576; RFC 8200: 1280).
PACKET_BYTES_MIN = 576
PACKET_BYTES_IPV6_MIN = 1280
_WIREGUARD_BLOCK_BYTES = 16  # packets are padded to a multiple of this


@dataclass(frozen=True, slots=True)
class ReducedPath:
    """Describes a path that cannot carry full-size packets."""

    packet_bytes: int  # the largest that got through
    searched_at_seconds: float


def sample(others: Sequence[Host], round_number: int, reduced: Collection[str]) -> list[Host]:
    """Returns the hosts to probe in a round: the next in the rotation, and those with node ids in `reduced`."""
    count = min(HOSTS_PER_ROUND_MAX, len(others))
    rotation_hosts = [others[(round_number * count + index) % len(others)] for index in range(count)] if count else []
    rotation_ids = {host.node_id for host in rotation_hosts}
    reduced_hosts = [host for host in others if host.node_id in reduced and host.node_id not in rotation_ids]
    if len(reduced_hosts) > REDUCED_PER_ROUND_MAX:
        first = round_number * REDUCED_PER_ROUND_MAX
        reduced_hosts = [reduced_hosts[(first + index) % len(reduced_hosts)] for index in range(REDUCED_PER_ROUND_MAX)]
    return rotation_hosts + reduced_hosts


def largest_bytes(desired: DesiredNetwork, overlay_mtu_bytes: int, underlay_mtu_bytes: int) -> int:
    """Returns the overlay's largest packet size. The kernel fragments anything above the interface's MTU."""
    return min(overlay_mtu_bytes + _overhead_bytes(desired), underlay_mtu_bytes)


def least_bytes(host: Host) -> int:
    return PACKET_BYTES_IPV6_MIN if ":" in host.address else PACKET_BYTES_MIN


def search_probe_seconds(rtt_seconds: float) -> float:
    """Returns a probe's timeout from the round-trip time. It is short, since a search has several steps."""
    return min(PROBE_SECONDS_MAX, max(SEARCH_PROBE_SECONDS_MIN, SEARCH_PROBE_ROUND_TRIPS * rtt_seconds))


def sections(passing_bytes: int, failing_bytes: int) -> list[int]:
    """Returns ascending sizes to try between one that passes and one that fails, or [] if the limit is found."""
    width = failing_bytes - passing_bytes
    if width <= 1:
        return []
    return sorted(
        {passing_bytes + max(1, width * section // SECTIONS) for section in range(1, SECTIONS)} - {failing_bytes}
    )


def narrow_range(
    tried: Sequence[int], answered: Collection[int], passing_bytes: int, failing_bytes: int
) -> tuple[int, int]:
    """Returns the largest size that passed, and the smallest larger one that failed."""
    largest_passing = max([passing_bytes, *answered])
    return largest_passing, min([failing_bytes, *(size for size in tried if size > largest_passing)])


def route_mtu_bytes(desired: DesiredNetwork, packet_bytes: int) -> int:
    """Returns the MTU of the overlay's routes to a host whose path MTU is `packet_bytes`."""
    encryption = overhead_bytes(desired)
    inner_bytes = packet_bytes - encryption
    if encryption:
        inner_bytes -= inner_bytes % _WIREGUARD_BLOCK_BYTES
    return inner_bytes - (_overhead_bytes(desired) - encryption)


def _overhead_bytes(desired: DesiredNetwork) -> int:
    tunnel = TUNNEL_OVERHEAD_IPV6_BYTES if ":" in desired.local.address else TUNNEL_OVERHEAD_BYTES
    return tunnel + overhead_bytes(desired)
