"""Maintains the nftables sets that have elements for every host of the cluster. Pure.

A host's ordinal is its unique number in the cluster, and its tunnel address is its address on the overlay.
"""

from __future__ import annotations

import heapq
import struct
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace

from net.firewall.balancing import packed
from net.firewall.chains import DNS_PEERS_MAX
from net.firewall.own_ports import floating_port_keys, host_port_keys
from net.host_marks import host_mark, legacy_mark
from net.keyed import ChangeTracker, count
from net.model import HOST_KEY, DesiredNetwork, Host
from net.netlink.routes import pack_mac
from net.nftables.ruleset import Data
from net.nftables.steps import Steps

_Element = tuple[tuple[str, bytes], Data]
_SETS = ("host_marks", "earlier_marks", "tunnels", "underlays", "underlays_ipv6", "cluster_ports", "cluster_ports_ipv6")
_IPV4_KEY_BYTES_MAX = 12  # an address, with or without protocol and port


class HostSets:
    """Counts references to each element, since hosts may share an address, such as that of Docker's bridge."""

    def __init__(self) -> None:
        self._start()

    def _start(self) -> None:
        self._hosts = ChangeTracker[Host](HOST_KEY)
        self._reference_counts: Counter[_Element] = Counter()
        self._daemon_ports: Counter[int] = Counter()
        self._dns_peers: list[Host] = []
        self._floating_elements: Sequence[_Element] = ()

    def advance(self, desired: DesiredNetwork, steps: Steps, *, rebuild: bool) -> None:
        """Adds the set updates to `steps`. Pass `rebuild` if the settings or the local host have changed."""
        if rebuild:
            self._start()
        local_id = desired.local.node_id
        pairs = [
            pair
            for pair in self._hosts.advance(desired.hosts)
            if all(not host or host.node_id != local_id for host in pair)
        ]
        removed_hosts = [before for before, _ in pairs if before]
        added_hosts = [after for _, after in pairs if after] + ([desired.local] if rebuild else [])
        peers_remain = not rebuild and not any(host in self._dns_peers for host in removed_hosts)
        self._dns_peers = dns_peers(
            replace(desired, hosts=[*self._dns_peers, *added_hosts]) if peers_remain else desired
        )
        numbered = enumerate(packed(host.tunnel_address) for host in self._dns_peers)
        steps.fixed_set("dns_peers", {struct.pack("=I", number): address for number, address in numbered})
        count(self._daemon_ports, (port for host in added_hosts for port in host.daemon_ports), 1)
        count(self._daemon_ports, (port for host in removed_hosts for port in host.daemon_ports), -1)
        floating = [_of_family("cluster_ports", key) for key in floating_port_keys(desired, self._daemon_ports)]
        old_elements = [
            *self._floating_elements,
            *(element for host in removed_hosts for element in _elements(desired, host)),
        ]
        new_elements = [*floating, *(element for host in added_hosts for element in _elements(desired, host))]
        self._floating_elements = floating
        added = dict(element for element in new_elements if element not in self._reference_counts)
        count(self._reference_counts, new_elements, 1)
        count(self._reference_counts, old_elements, -1)
        if not rebuild:
            steps.elements(dict(element for element in old_elements if element not in self._reference_counts), added)
            return
        elements_by_set: dict[str, dict[bytes, Data]] = {name: {} for name in _SETS}
        for (name, key), data in added.items():
            elements_by_set[name][key] = data
        for name, elements in elements_by_set.items():
            steps.fixed_set(name, elements)


def _elements(desired: DesiredNetwork, host: Host) -> Iterator[_Element]:
    if host.node_id != desired.local.node_id:
        mark = struct.pack("=I", host_mark(host.ordinal))
        yield ("host_marks", pack_mac(host.tunnel_mac)), mark
        yield ("earlier_marks", struct.pack("=I", legacy_mark(host.ordinal))), mark
    yield ("tunnels", packed(host.tunnel_address)), None
    yield from (_of_family("underlays", packed(address)) for address in (host.address, *host.other_addresses))
    yield from (_of_family("cluster_ports", key) for key in host_port_keys(desired.config, host))


def _of_family(name: str, key: bytes) -> _Element:
    return (name if len(key) <= _IPV4_KEY_BYTES_MAX else f"{name}_ipv6", key), None


def dns_peers(desired: DesiredNetwork) -> list[Host]:
    """Returns the hosts whose name servers back up this one's: the next ones in the ring of ordinals.

    It avoids `partial` hosts, which know only some tasks and would answer only for names outside the cluster.
    """
    local = desired.local
    others = [host for host in desired.hosts if host.node_id != local.node_id]
    others = [host for host in others if not host.partial] or others
    return heapq.nsmallest(DNS_PEERS_MAX, others, key=lambda host: (host.ordinal <= local.ordinal, host.ordinal))
