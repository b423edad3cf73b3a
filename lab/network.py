"""Manages the network topology of a lab (a test cluster on one machine), and injects network faults.

The switch is the network namespace that connects the hosts. If the lab has sites, each one is behind a router, and the
switch acts as the internet between the routers. The hosts of a "home" site share their router's public address. A
client is an extra network namespace from which tests send requests. The record is the lab's saved state.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterator, Sequence

from lab import capture, internet, switch
from lab import record as records
from lab.layout import (
    CLIENT_COUNT_MAX,
    CLUSTER_POOLS,
    LabError,
    LabPaths,
    both_addresses,
    checked_name,
    client_address,
)
from lab.processes import ProcessIdentity, alive
from lab.record import ClientRecord, HostRecord, LabRecord, SiteRecord
from lab.sites import FIRST_CLIENT, FIRST_ROUTER_ADDRESS, HOME, Site, public_prefix

_ROUTER_ADDRESS_COUNT = 250


class LabNetwork:
    """Holds a lab's record and manages its switch, sites and clients. `Lab` extends it."""

    def __init__(self, record: LabRecord, paths: LabPaths) -> None:
        self._record = record
        self._paths = paths
        self._lock = threading.RLock()  # another thread's reload would drop a change that is not saved yet

    # ---- queries ---------------------------------------------------------------------------------

    @property
    def name(self) -> str:
        return self._record.name

    @property
    def paths(self) -> LabPaths:
        return self._paths

    def hosts(self, *, site: str = "", region: str = "") -> list[str]:
        """Returns the host names in creation order, optionally for one site or region."""
        self._reload()
        return [
            name
            for name, entry in self._record.hosts.items()
            if site in ("", entry.site) and (not region or self._site(entry.site).region == region)
        ]

    def clients(self) -> list[str]:
        self._reload()
        return list(self._record.clients)

    def address(self, name: str) -> str:
        """Returns the underlay address of a host or client."""
        self._reload()
        if name in self._record.clients:
            return self._record.clients[name].address
        return self._host(name).address

    def sites(self) -> list[Site]:
        self._reload()
        return [
            Site(name, entry.kind, sum(host.site == name for host in self._record.hosts.values()), entry.region)
            for name, entry in self._record.sites.items()
        ]

    def site_of(self, name: str) -> Site | None:
        """Returns the site of a host or client, if any."""
        sites = {site.name: site for site in self.sites()}
        return sites.get((self._record.clients.get(name) or self._host(name)).site)

    def public_address(self, name: str) -> str:
        """Returns the address that other sites see for a host, a client or a home site's router."""
        self._reload()
        entry = self._record.hosts.get(name) or self._record.clients.get(name)
        if entry is not None and not entry.site:
            return entry.address
        site = self._site(entry.site if entry else name)
        if site.kind == HOME:
            return f"{public_prefix(site.number)}.{site.router_byte}"
        if entry is None:
            raise LabError(f"each host of site {name} has a public address of its own: name the host")
        return f"{public_prefix(site.number)}.{entry.address.rpartition('.')[2]}"

    def is_cut(self, site: str) -> bool:
        self._reload()
        return self._site(site).cut

    def partitions(self) -> dict[str, list[str]]:
        """Maps bridges to their hosts and clients. Without a partition, the only bridge is "main"."""
        self._reload()
        ports_by_bridge: dict[str, list[str]] = {}
        if self._record.switch is not None and alive(self._record.switch):
            for port, bridge in switch.ports(self._record.switch).items():
                ports_by_bridge.setdefault(bridge, []).append(port)
        return ports_by_bridge

    def capture(self) -> contextlib.AbstractContextManager[list[capture.Packet]]:
        """Records what leaves the sites while the `with` block runs."""
        self._reload()
        links = {internet.link_name(site): name for name, site in self._record.sites.items()}
        return capture.capture(self._switch(), links)

    # ---- changes ---------------------------------------------------------------------------------

    def partition(self, names: Sequence[str]) -> None:
        """Isolates these hosts or clients from the rest. They can still reach each other."""
        with self._changing() as record:
            if record.sites:
                raise LabError("this lab has sites; cut one off: fairway lab cut SITE")
            for name in names:
                if name not in record.clients:
                    self._host(name)
            record.partition_count += 1
            switch.move_ports(self._switch(), list(names), f"cut{record.partition_count}")

    def cut(self, site: str) -> None:
        """Makes the site's uplink drop all packets silently. Its hosts can still reach each other."""
        with self._changing():
            internet.set_cut(self._switch(), self._site(site), cut=True)
            self._site(site).cut = True

    def heal(self, site: str = "") -> None:
        """Ends all partitions and cuts, or only one site's cut."""
        with self._changing() as record:
            entries = [self._site(site)] if site else record.sites.values()
            for entry in entries:
                internet.set_cut(self._switch(), entry, cut=False)
                entry.cut = False
            bridge_by_port = switch.ports(self._switch())
            moved = [port for port, bridge in bridge_by_port.items() if bridge != switch.MAIN_BRIDGE]
            switch.move_ports(self._switch(), moved, switch.MAIN_BRIDGE)
            switch.drop_side_bridges(self._switch())
            record.partition_count = 0

    def renumber(self, site: str) -> str:
        """Gives a home router a new public address, which drops its connections, and returns it."""
        with self._changing():
            entry = self._site(site)
            if entry.kind != HOME:
                raise LabError(f"site {site} is of the kind {entry.kind}; only a home's address changes")
            last_octet = FIRST_ROUTER_ADDRESS + (entry.router_byte + 1 - FIRST_ROUTER_ADDRESS) % _ROUTER_ADDRESS_COUNT
            internet.renumber(entry, last_octet)
            entry.router_byte = last_octet
        return self.public_address(site)

    def set_mtu(self, mtu_bytes: int, site: str = "", *, silent: bool = False) -> None:
        """Sets the MTU of one or all uplinks. With `silent`, larger packets are dropped without an ICMP error."""
        if not internet.MTU_BYTES_MIN <= mtu_bytes <= internet.MTU_BYTES_MAX:
            raise LabError(f"an MTU is {internet.MTU_BYTES_MIN} to {internet.MTU_BYTES_MAX} bytes, not {mtu_bytes}")
        with self._changing() as record:
            if not record.sites:
                raise LabError(f"lab {self.name!r} has no sites; make one that has: fairway lab up --sites ...")
            entries = [self._site(site)] if site else record.sites.values()
            for entry in entries:
                internet.set_mtu(self._switch(), entry, mtu_bytes, silent)

    def client(self, name: str = "client", via: Sequence[str] = (), site: str = "") -> str:
        """Creates a network namespace for generating load, or updates its routes if it exists.

        Flows to the cluster's address pools are spread over the hosts in `via`, by default all. In a lab with sites,
        the client is on the LAN of `site`, or otherwise on the internet without such routes.
        """
        checked_name(name, "client name")
        with self._changing() as record:
            if name in record.hosts or name == switch.MAIN_BRIDGE:
                raise LabError(f"{name!r} is taken; choose another name for the client")
            entry = record.clients.get(name)
            if entry is None or not alive(entry.holder):
                site = entry.site if entry else site
                address = entry.address if entry else self._free_client_address(site)
                router, gateway = record.bridge_and_gateway(site)
                entry = record.clients[name] = ClientRecord(address, switch.hold_namespace(), site)
                switch.connect(router or self._switch(), entry.holder, name, address, gateway)
            elif site not in ("", entry.site):
                raise LabError(f"client {name} is not in site {site}; choose another name for one that is")
            gateway_hosts = via or [host for host, host_entry in record.hosts.items() if host_entry.site == entry.site]
            hops = [self._host(host).address for host in gateway_hosts]
            hops = hops if record.sites else [both_addresses(hop)[0] for hop in hops]
            if hops:
                nexthops = f"via {hops[0]}" if len(hops) == 1 else " ".join(f"nexthop via {hop}" for hop in hops)
                switch.configure(entry.holder, [f"route replace {pool} {nexthops}" for pool in CLUSTER_POOLS])
            return name

    # ---- internals -------------------------------------------------------------------------------

    def _free_client_address(self, site: str) -> str:
        used_addresses = {other.address for other in self._record.clients.values() if other.site == site}
        for number in range(CLIENT_COUNT_MAX):
            address = f"{self._site(site).lan_prefix}.{FIRST_CLIENT + number}" if site else client_address(number + 1)
            if address not in used_addresses:
                return address
        raise LabError(f"a lab has at most {CLIENT_COUNT_MAX} clients")

    def _reload(self) -> None:
        with self._lock:
            self._record, self._paths = records.load(self.name)

    @contextlib.contextmanager
    def _changing(self) -> Iterator[LabRecord]:
        """Yields the current record under lock, and saves it even if the change fails halfway."""
        with self._lock, records.locked(self.name):
            self._reload()
            try:
                yield self._record
            finally:
                records.save(self._record, self._paths)

    def _host(self, name: str) -> HostRecord:
        entry = self._record.hosts.get(name)
        if entry is None:
            raise LabError(f"lab {self.name!r} has no host {name!r}; it has: {', '.join(self._record.hosts) or 'none'}")
        return entry

    def _switch(self) -> ProcessIdentity:
        holder = self._record.switch
        if holder is None or not alive(holder):
            raise LabError(f"lab {self.name!r} has lost its switch; take it down and bring it up again")
        return holder

    def _site(self, name: str) -> SiteRecord:
        entry = self._record.sites.get(name)
        if entry is None:
            raise LabError(f"lab {self.name!r} has no site {name!r}; it has: {', '.join(self._record.sites) or 'none'}")
        return entry

    def _switch_on(self, sites: Sequence[Site], delay_ms: int) -> None:
        with self._changing() as record:
            record.switch = switch.make_switch()
            for number, site in enumerate(sites, start=1):
                record.sites[site.name] = SiteRecord(number, site.kind, site.region, switch.hold_namespace())
                internet.wire(record.switch, record.sites[site.name])
            if sites and delay_ms:
                record.delay_line = internet.delay(record.switch, list(record.sites.values()), delay_ms)
