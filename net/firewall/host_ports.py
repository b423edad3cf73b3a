"""Finds the ports on which the host's own programs listen. These take precedence over published ports."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from pathlib import Path

from net.errors import KernelError
from net.firewall.balancing import packed, port_key_bytes
from net.nftables.ruleset import Data
from net.tasks.listeners import Listener, listening

_EPHEMERAL_RANGE_FILE = Path("/proc/sys/net/ipv4/ip_local_port_range")
_WILDCARD_SUFFIXES = {"0.0.0.0": "", "::": "_ipv6"}  # noqa: S104 - compared with, not bound to
# The nftables sets of published ports: balanced, host-mode ("straight") and without a backend. `_at`: at one address.
PUBLISHED_SETS = tuple(what + at for what in ("published", "straight", "refused") for at in ("", "_at", "_at_ipv6"))
KEY_BYTES = 8  # the protocol and port at the end of a key in the sets of published ports
SETS = ("host_ports", "host_ports_ipv6", "host_ports_at", "host_ports_at_ipv6")


class HostPorts:
    """Tracks the listening sockets in the calling thread's network namespace.

    UDP clients bind ephemeral ports briefly, so such a socket counts only once two consecutive scans have seen it.
    """

    def __init__(self) -> None:
        self.listeners: frozenset[Listener] = frozenset()
        self._last_scan: frozenset[Listener] = frozenset()

    @property
    def settled(self) -> bool:
        """Returns whether no socket awaits a second scan."""
        return self._last_scan == self.listeners

    def scan(self) -> bool:
        """Scans the sockets and returns whether the listeners changed. Keeps the last result if the scan fails."""
        try:
            scanned = frozenset(listening("tcp") | listening("udp"))
        except KernelError:
            return False
        ephemeral_ports = _ephemeral_ports()
        stable = frozenset(
            listener
            for listener in scanned
            if listener.protocol == "tcp" or listener.port not in ephemeral_ports or listener in self._last_scan
        )
        self._last_scan = scanned
        changed = stable != self.listeners
        self.listeners = stable
        return changed


def host_port_elements(
    listeners: Iterable[Listener], published: Mapping[str, Collection[bytes]]
) -> dict[str, dict[bytes, Data]]:
    """Returns the elements of `SETS`: the published ports on which a program of the host listens.

    `published` holds the keys of PUBLISHED_SETS.
    """
    elements_by_set: dict[str, dict[bytes, Data]] = {name: {} for name in SETS}
    keys = {key[-KEY_BYTES:] for elements in published.values() for key in elements}
    if not keys:
        return elements_by_set
    for listener in listeners:
        key = port_key_bytes(listener.protocol, listener.port)
        if key not in keys:
            continue
        if listener.address in _WILDCARD_SUFFIXES:
            elements_by_set["host_ports" + _WILDCARD_SUFFIXES[listener.address]][key] = None
            if listener.takes_ipv4:
                elements_by_set["host_ports"][key] = None
            continue
        # An IPv6 socket may be bound to an IPv4-mapped address.
        address = listener.address.removeprefix("::ffff:") if "." in listener.address else listener.address
        elements_by_set["host_ports_at" + ("_ipv6" if ":" in address else "")][packed(address) + key] = None
    return elements_by_set


def _ephemeral_ports() -> range:
    """Returns the kernel's ephemeral port range (ip-sysctl.rst)."""
    try:
        first, last = _EPHEMERAL_RANGE_FILE.read_text().split()
        return range(int(first), int(last) + 1)
    except (OSError, ValueError):
        return range(32768, 61000)
