"""Ports on which the host itself is listened on: published ports leave them to the host's own programs."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from pathlib import Path

from net.errors import KernelError
from net.firewall.balancing import packed, port_key_bytes
from net.nftables.ruleset import Data
from net.tasks.listeners import Listener, listening

_RANGE = Path("/proc/sys/net/ipv4/ip_local_port_range")
_EVERY = {"0.0.0.0": "", "::": "_ipv6"}  # noqa: S104 - compared with, not bound to
PUBLISHED_SETS = tuple(what + at for what in ("published", "straight", "refused") for at in ("", "_at", "_at_ipv6"))
KEY_BYTES = 8  # protocol and port, as the sets of published ports have them
SETS = ("host_ports", "host_ports_ipv6", "host_ports_at", "host_ports_at_ipv6")


class HostPorts:
    """What the namespace of the calling thread listens on, look by look.

    Clients of UDP have ports of the kernel's choice for a moment: what has one counts from the second look on.
    """

    def __init__(self) -> None:
        self.listeners: frozenset[Listener] = frozenset()
        self._seen: frozenset[Listener] = frozenset()

    @property
    def settled(self) -> bool:
        """Whether no socket waits for its second look."""
        return self._seen == self.listeners

    def look(self) -> bool:
        """Whether it is another set of listeners than before. Where the kernel does not tell, the last one stays."""
        try:
            seen = frozenset(listening("tcp") | listening("udp"))
        except KernelError:
            return False
        chosen_by_kernel = _ephemeral()
        lasting = frozenset(
            each for each in seen if each.protocol == "tcp" or each.port not in chosen_by_kernel or each in self._seen
        )
        self._seen = seen
        changed, self.listeners = lasting != self.listeners, lasting
        return changed


def host_port_elements(
    listeners: Iterable[Listener], published: Mapping[str, Collection[bytes]]
) -> dict[str, dict[bytes, Data]]:
    """The elements of `SETS`: of the published ports, those that the host itself is listened on at. Pure.

    `published`: the keys of PUBLISHED_SETS.
    """
    wanted: dict[str, dict[bytes, Data]] = {name: {} for name in SETS}
    keys = {key[-KEY_BYTES:] for elements in published.values() for key in elements}
    for listener in listeners if keys else ():
        key = port_key_bytes(listener.protocol, listener.port)
        if key not in keys:
            continue
        if listener.address in _EVERY:
            wanted["host_ports" + _EVERY[listener.address]][key] = None
            if listener.takes_ipv4:
                wanted["host_ports"][key] = None
            continue
        # An IPv4 address that an IPv6 socket is bound to.
        address = listener.address.removeprefix("::ffff:") if "." in listener.address else listener.address
        wanted["host_ports_at" + ("_ipv6" if ":" in address else "")][packed(address) + key] = None
    return wanted


def _ephemeral() -> range:
    """Ports that the kernel gives to those who do not choose one (ip-sysctl.rst)."""
    try:
        first, last = _RANGE.read_text().split()
        return range(int(first), int(last) + 1)
    except (OSError, ValueError):
        return range(32768, 61000)
