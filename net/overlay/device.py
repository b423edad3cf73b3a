"""Manages the overlay in the kernel: the VXLAN device with its routes, neighbours, FDB entries and rules.

A guard route is an `unreachable` route that keeps the cluster's traffic off the default route. Inner routes lead into
WireGuard. A cluster is "stretched" if it has several sites.
"""

from __future__ import annotations

import errno
import logging
import socket
from collections.abc import Mapping
from pathlib import Path

from net import ipv6_support
from net.differences import ADDRESS, DEVICE, FORWARDING_ENTRY, NEIGHBOUR, ROUTE, RULE, Difference, of_kind
from net.errors import KernelError, NetworkError
from net.ipv6_support import without_ipv6
from net.keyed import ChangeTracker
from net.model import HOST_KEY, DesiredNetwork, Host
from net.netlink import addresses, links, routes, rules, tunnels
from net.netlink.pyroute2 import rtnl
from net.netlink.routes import ROUTE_UNREACHABLE, TABLE_MAIN, Route
from net.netlink.socket import NETLINK_ROUTE, Netlink, Request
from net.netlink.tunnels import Link
from net.overlay.plan import (
    Overlay,
    last_group,
    mtu_bytes,
    overlay_of,
    overlay_of_hosts,
    plan_replacements,
    pool_guards,
    tunnel_differences,
)
from net.overlay.site_plan import INTERNET_MTU_BYTES, SITE_DESTINATIONS, guard_route
from net.overlay.site_tunnel import remove_guard_routes
from net.overlay.wireguard_plan import is_inner_route, overhead_bytes, tunnel_source

log = logging.getLogger(__name__)

_UNDERLAY_MTU_DEFAULT_BYTES = 1500
_KINDS = {
    rtnl.RTM_NEWADDR: ADDRESS,
    rtnl.RTM_DELADDR: ADDRESS,
    rtnl.RTM_NEWROUTE: ROUTE,
    rtnl.RTM_DELROUTE: ROUTE,
    rtnl.RTM_NEWRULE: RULE,
    rtnl.RTM_DELRULE: RULE,
}


class OverlayDevice:
    """Keeps the VXLAN device and its routing in the desired state. Not thread-safe."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.mtu_bytes = 0  # the MTU of tasks' interfaces; 0 before the first `apply`
        self.ipv6_prefix = ""  # the prefix of tasks' IPv6 addresses; empty: they have none
        self.ipv6_lacking = ""  # why tasks have no IPv6 although the cluster does
        self.underlay_bytes = 0  # the MTU of the underlay interface; 0 before the first `apply`
        self.path_mtus: Mapping[str, int] = {}  # node id -> overlay MTU, for the paths on which it is reduced
        self.wireguard = 0  # the index of the WireGuard device that carries the overlay; 0: none
        self._netlink = Netlink(NETLINK_ROUTE)
        self._device = 0
        self._missing_address = ""  # the underlay address, while no interface has it
        self._applied: Overlay | None = None
        self._plan_inputs: object = None  # the inputs from which `_applied` was planned, except the hosts
        self._hosts = ChangeTracker[Host](HOST_KEY)

    def close(self) -> None:
        self._netlink.close()

    def apply(self, desired: DesiredNetwork, *, compare: bool) -> list[str]:
        """Brings the overlay to the desired state, and describes the repairs. Raises KernelError.

        With `compare`, it starts from the kernel's state instead of the last applied one.
        """
        repairs: list[str] = []
        if compare or self._applied is None:
            repairs += self._apply_device(desired)
        desired = self._supported_part(desired)
        plan_inputs = (
            desired.config,
            desired.local,
            last_group(desired),
            self._device,
            self.wireguard,
            dict(self.path_mtus),
        )
        hosts = self._hosts.advance(desired.hosts)
        # Treat the kernel's state as unknown until every step has succeeded.
        applied_overlay = None if compare else self._applied
        self._applied = None
        if applied_overlay is not None and plan_inputs == self._plan_inputs:
            removed = [host for host, _ in hosts if host]
            added = [host for _, host in hosts if host]
            current_overlay, desired_overlay = (
                overlay_of_hosts(desired, group, self._device, self.path_mtus) for group in (removed, added)
            )
            applied_overlay.exchange(current_overlay, desired_overlay)
        else:
            # Add the guard route before anything is sent to another site, since the tunnel may come up later.
            if desired.config.stretched:
                self._netlink.execute(routes.new_route(guard_route(desired.local.address)))
            current_overlay = applied_overlay or self._observe()
            applied_overlay = desired_overlay = overlay_of(desired, self._device, self.wireguard, self.path_mtus)
        requests, differences = _steps(desired_overlay, current_overlay)
        errors = [error for _, error in self._netlink.execute_all(requests) if not _is_already_removed(error)]
        if errors:
            raise errors[0]
        self._applied = applied_overlay
        self._plan_inputs = plan_inputs
        return repairs + differences

    def differences(self, desired: DesiredNetwork) -> list[str]:
        """Describes what `apply` with `compare` would repair. Changes nothing."""
        link = self._find(self.name)
        if link is None:
            return [Difference(DEVICE, f"missing device {self.name}")]
        config = desired.config
        local = desired.local
        identity = (config.vxlan_id, config.vxlan_port, tunnel_source(desired), local.tunnel_mac)
        differences = tunnel_differences(link, *identity, _settings(), self.mtu_bytes or link.mtu_bytes)
        device_differences = of_kind(DEVICE, (f"device {self.name}: {text}" for group in differences for text in group))
        requests, missing = _steps(
            overlay_of(self._supported_part(desired), link.number, self.wireguard, self.path_mtus), self._observe()
        )
        return [*device_differences, *missing] if requests else list(device_differences)

    def remove(self) -> None:
        """Removes the device with its entries, and our routes and rules."""
        current_overlay = self._observe()
        requests = [rules.delete_rule(rule) for rule in current_overlay.rules]
        guards = {route for route in current_overlay.routes if route.kind == ROUTE_UNREACHABLE}
        requests += [routes.delete_route(route) for route in current_overlay.routes - guards]
        link = self._find(self.name)
        if link is not None:
            requests.append(links.delete_link(link.number, link.name))
        # Remove the guards last, since other hosts may still be sending.
        requests += [routes.delete_route(route) for route in guards]
        self._applied = None
        for _, error in self._netlink.execute_all(requests):
            if not _is_already_removed(error):
                raise error
        remove_guard_routes(self._netlink)

    def _apply_device(self, desired: DesiredNetwork) -> list[str]:
        config = desired.config
        local = desired.local
        self.underlay_bytes = self.underlay_mtu_bytes(desired)
        self.mtu_bytes = mtu_bytes(config.mtu_bytes, self.underlay_bytes - overhead_bytes(desired), local.address)
        no_ipv6_reason = ipv6_support.unsupported_reason(desired, self.mtu_bytes)
        if no_ipv6_reason and no_ipv6_reason != self.ipv6_lacking:
            log.warning("%s", no_ipv6_reason)
        self.ipv6_lacking = no_ipv6_reason
        self.ipv6_prefix = "" if no_ipv6_reason else config.ipv6_prefix
        settings = _settings()
        identity = (config.vxlan_id, config.vxlan_port, tunnel_source(desired), local.tunnel_mac)
        repairs: list[str] = []
        link = self._find(self.name)
        if link is not None:
            needs_recreation, _ = tunnel_differences(link, *identity, settings, self.mtu_bytes)
            if not needs_recreation and not self._change_source(link, desired):
                needs_recreation = ["it is of another family"]
            if needs_recreation:
                repairs += of_kind(DEVICE, (f"device {self.name}: {message}" for message in needs_recreation))
                self._netlink.execute(links.delete_link(link.number, link.name))
                link = None
        if link is None:
            repairs.append(Difference(DEVICE, f"missing device {self.name}"))
            # Other hosts may be sending already, and their packets would be forwarded in the clear.
            for guard in pool_guards(self._supported_part(desired)):
                self._netlink.execute(routes.new_route(guard))
            self._create_device(desired)
            link = self._find(self.name)
            if link is None:
                raise NetworkError(f"VXLAN device {self.name} vanished while it was made: is another daemon here?")
        _, fixable = tunnel_differences(link, *identity, settings, self.mtu_bytes)
        # Loose rp_filter is reset too, but not reported as a repair. On a host without a default route, loose mode
        # would drop the packets of outside clients.
        if fixable or not settings.items() <= link.settings.items():
            repairs += of_kind(DEVICE, (f"device {self.name}: {message}" for message in fixable))
            if ipv6_support.is_on(link.name):
                self._netlink.execute(links.without_ipv6_address(link.number, link.name))
            self._netlink.execute(
                links.set_link(
                    link.number,
                    link.name,
                    mac=local.tunnel_mac,
                    mtu_bytes=self.mtu_bytes,
                    settings=settings,
                )
            )
        if self.ipv6_prefix and ipv6_support.turn_on(link.name):
            repairs.append(Difference(DEVICE, f"device {self.name}: IPv6 was off"))
        self._device = link.number
        return repairs

    def _change_source(self, link: Link, desired: DesiredNetwork) -> bool:
        """Sets the device's source address. Returns False if that would change its family, which is impossible."""
        source = tunnel_source(desired)
        if link.vxlan_local == source:
            return True
        ipv6 = ":" in desired.local.address
        try:
            self._netlink.execute(
                tunnels.set_vxlan_local(link.number, link.name, desired.config.vxlan_id, source, ipv6=ipv6)
            )
        except KernelError as error:
            if error.code != errno.EOPNOTSUPP:
                raise
            return False
        return True

    def _supported_part(self, desired: DesiredNetwork) -> DesiredNetwork:
        return without_ipv6(desired) if self.ipv6_lacking else desired

    def _create_device(self, desired: DesiredNetwork) -> None:
        config = desired.config
        local = desired.local
        source = tunnel_source(desired) or tunnels.ANY[":" in local.address]
        request = tunnels.new_vxlan(
            self.name, config.vxlan_id, config.vxlan_port, source, local.tunnel_mac, self.mtu_bytes
        )
        try:
            self._netlink.execute(request)
        except KernelError as error:
            if error.code != errno.EEXIST:
                raise
            raise NetworkError(
                f"make VXLAN device {self.name}: another device of this host has id {config.vxlan_id} and "
                f"UDP port {config.vxlan_port} already; remove that one (`ip -d link show type vxlan`) "
                "or choose another vxlan_id"
            ) from error

    def _observe(self) -> Overlay:
        """Reads our overlay objects from the kernel, except routes to local tasks and to other sites."""
        dump = self._netlink.dump
        overlay = Overlay()
        link = self._find(self.name)
        device = link.number if link else 0
        address_families = (socket.AF_INET, socket.AF_INET6) if ipv6_support.kernel_has_ipv6() else (socket.AF_INET,)
        for family in address_families:
            overlay.rules.update(rule for reply in dump(rules.list_rules(family)) if (rule := rules.read_rule(reply)))
            for message in dump(routes.list_routes(family)):
                route = routes.read_route(message)
                if (
                    route is not None
                    and not _leads_to_task(route, device)
                    and route.destination not in SITE_DESTINATIONS
                ):
                    overlay.routes.add(route)
        if not device:
            return overlay
        for message in dump(addresses.list_addresses(device)):
            address = addresses.read_address(message)
            if address is not None and address.device == device:
                overlay.addresses.add(address)
        for message in dump(routes.list_neighbours(device)):
            neighbour = routes.read_neighbour(message)
            if neighbour is not None and neighbour.device == device:
                overlay.neighbours.add(neighbour)
        for message in dump(routes.list_forwardings(device)):
            forwarding = routes.read_forwarding(message)
            if forwarding is not None and forwarding.device == device:
                overlay.forwardings.add(forwarding)
        return overlay

    def _find(self, name: str) -> Link | None:
        reply = self._netlink.get(links.get_link(name))
        return tunnels.read_link(reply) if reply else None

    def underlay_mtu_bytes(self, desired: DesiredNetwork) -> int:
        """Returns the MTU of the interface that has the host's address."""
        address = desired.local.address
        if interface_mtu := addresses.mtu_bytes_at(self._netlink, address):
            self._missing_address = ""
            return min(interface_mtu, INTERNET_MTU_BYTES) if desired.config.stretched else interface_mtu
        if address != self._missing_address:
            log.warning("no interface of this host has its underlay address %s now", address)
        self._missing_address = address
        return self.underlay_bytes or _UNDERLAY_MTU_DEFAULT_BYTES  # keep the last MTU, since the address may return


def _settings() -> dict[int, int]:
    """Returns the tunnel's per-device IPv4 settings.

    Outside clients' packets arrive through the tunnel although the route back differs, so rp_filter must be off. The
    kernel uses the larger of this value and `all`, so loose mode is the weakest possible if `all` is set.
    """
    global_filter = Path("/proc/sys/net/ipv4/conf/all/rp_filter").read_text().strip()
    return {
        links.CONF_FORWARDING: 1,
        links.CONF_SEND_REDIRECTS: 0,
        links.CONF_REVERSE_PATH_FILTER: 0 if global_filter == "0" else 2,
        links.CONF_ACCEPT_LOCAL: 1,
        links.CONF_ROUTE_LOCALNET: 1,
    }


def _leads_to_task(route: Route, device: int) -> bool:
    return (
        route.table == TABLE_MAIN
        and route.destination.endswith(("/32", "/128"))
        and route.device not in (0, device)
        and not route.gateway
    )


def _steps(desired_overlay: Overlay, current_overlay: Overlay) -> tuple[list[Request], list[str]]:
    """Returns the requests and their descriptions: removals first, and addresses before the routes that use them.

    The routes into WireGuard are added before the FDB entries that need them, and removed after them. Otherwise packets
    would be lost.
    """
    old_routes, new_routes = plan_replacements(desired_overlay.routes, current_overlay.routes)
    old_neighbours, new_neighbours = plan_replacements(desired_overlay.neighbours, current_overlay.neighbours)
    old_forwardings, new_forwardings = plan_replacements(desired_overlay.forwardings, current_overlay.forwardings)
    removals = [rules.delete_rule(rule) for rule in current_overlay.rules - desired_overlay.rules]
    removals += [routes.delete_route(route) for route in old_routes if not is_inner_route(route)]
    removals += [routes.delete_neighbour(neighbour) for neighbour in old_neighbours]
    removals += [routes.delete_forwarding(forwarding) for forwarding in old_forwardings]
    additions = [addresses.new_address(address) for address in desired_overlay.addresses - current_overlay.addresses]
    additions += [routes.new_neighbour(neighbour) for neighbour in new_neighbours]
    additions += [routes.new_route(route) for route in new_routes if is_inner_route(route)]
    additions += [routes.new_forwarding(forwarding) for forwarding in new_forwardings]
    additions += [routes.new_route(route) for route in new_routes if not is_inner_route(route)]
    additions += [rules.new_rule(rule) for rule in sorted(desired_overlay.rules - current_overlay.rules, reverse=True)]
    late_removals = [routes.delete_route(route) for route in old_routes if is_inner_route(route)]
    late_removals += [
        addresses.delete_address(address) for address in current_overlay.addresses - desired_overlay.addresses
    ]
    requests = removals + additions + late_removals
    return requests, [Difference(_kind_of(request), f"had to {request.description}") for request in requests]


def _kind_of(request: Request) -> str:
    # FDB entries use these messages too, with the bridge family.
    if request.kind in (routes.NEWNEIGHBOUR, routes.DELNEIGHBOUR):
        return NEIGHBOUR if request.body[0] in (socket.AF_INET, socket.AF_INET6) else FORWARDING_ENTRY
    return _KINDS[request.kind]


def _is_already_removed(error: KernelError) -> bool:
    """Returns whether the error only means that the object to remove is already gone."""
    return error.operation.startswith("remove") and error.code in (
        errno.ENOENT,
        errno.ESRCH,
        errno.EADDRNOTAVAIL,
        errno.ENODEV,
    )
