"""Checks the hops between two hosts: rules, routes, tunnel, underlay, overlay and return path. Pure."""

from __future__ import annotations

from daemon.monitoring.doctor.findings.builders import format_list
from daemon.monitoring.doctor.findings.sites import format_path, path_advice
from daemon.monitoring.doctor.trace.ends import Source, Target
from daemon.monitoring.doctor.trace.walk import REPAIRED, HopRecorder, format_filters, milliseconds
from proto import objects_pb2 as objects
from proto.doctor_pb2 import PathObservation, PeerObservation
from proto.rules.paths import zone_of

# Hosts of release 0.1 do not fill `broken_rules`; their differences with these prefixes stand in for it.
_OLD_BROKEN = ("missing chain", "missing set", "other rules in chain")


def kernel(walk: HopRecorder, where: str, seen: PathObservation) -> None:
    """Checks a host's packet rules, connection table and recent repairs, which no single hop covers."""
    broken = seen.broken_rules or [difference for difference in seen.differences if difference.startswith(_OLD_BROKEN)]
    if broken:
        walk.fail(
            "rules", where, f"the kernel's packet rules are not as they should be: {format_list(broken)}", REPAIRED
        )
    if seen.conntrack_full:
        walk.fail(
            "connections",
            where,
            "the kernel's table of connections is full: new connections are dropped",
            "raise net.netfilter.nf_conntrack_max with sysctl, and look who has so many (`conntrack -L`)",
        )
    if seen.recent_drift:
        walk.note(
            "repairs",
            where,
            f"{len(seen.recent_drift)} differences were repaired within the last minute: "
            f"{format_list(seen.recent_drift)}",
            "find who changes the kernel's objects (a firewall's reload, a network manager, a script)",
        )


def egress(walk: HopRecorder, where: str, target: Target, here: PathObservation) -> None:
    """Checks the route to an address outside the cluster."""
    if not here.forwarding:
        _no_forwarding(walk, where)
    for found in here.routes:
        if found.error:
            walk.fail("route", where, f"{found.address}: {found.error}", "give the host a route to it (`ip route`)")
        elif found.device == here.tunnel.device:
            walk.fail(
                "route", where, f"{found.address} would go by the overlay", "its address overlaps the cluster's pools"
            )
        else:
            walk.ok("route", where, f"{found.address} goes by {found.device}{_format_gateway(found.gateway)}")


def route(
    walk: HopRecorder,
    where: str,
    target: Target,
    end: Source,
    node: objects.Node,
    task: objects.Task,
    here: PathObservation,
    there: PathObservation | str,
) -> None:
    """Checks how the source host routes packets to one task."""
    if end.task is not None and not here.forwarding:
        _no_forwarding(walk, where)
    address = target.over(task.address)
    gateway = target.over(node.network.tunnel_address)
    found = next((route for route in here.routes if route.address == address), None)
    if found is None:
        walk.skip("route", where, f"the route to {address} was not looked up")
        return
    local = node.meta.id == end.node.meta.id
    if local:
        wanted = there.task.interface if not isinstance(there, str) else ""
        right = not found.error and found.device == wanted
    else:
        wanted = here.tunnel.device
        right = not found.error and (found.device, found.gateway) == (wanted, gateway)
    goes = found.error or f"it goes by {found.device}{_format_gateway(found.gateway)}"
    if right:
        walk.ok("route", where, f"{address} ({task.meta.name}): {goes}")
        return
    should = f"it should go by {wanted}" if local else f"it should go by {wanted} via {gateway}"
    walk.fail(
        "route",
        where,
        f"{address} ({task.meta.name}): {goes}; {should}",
        f"look for a route or rule of another program: `ip rule`, `ip route get {address}`",
    )


def _no_forwarding(walk: HopRecorder, where: str) -> None:
    walk.fail(
        "forwarding",
        where,
        "IPv4 forwarding is off (net.ipv4.ip_forward=0): packets of tasks are not forwarded",
        "fairwayd turns it on again within seconds; find what turns it off",
    )


def tunnel(walk: HopRecorder, where: str, node: objects.Node, here: PathObservation) -> None:
    """Checks the VXLAN device and its entries for the other host."""
    device = here.tunnel.device
    if not here.tunnel.there or not here.tunnel.up:
        walk.fail(
            "tunnel", where, f"the VXLAN device {device} is {'down' if here.tunnel.there else 'missing'}", REPAIRED
        )
        return
    found = _peer_of(here, node.meta.id)
    if found is None:
        walk.skip("tunnel", where, f"{node.meta.name} is not known there yet")
        return
    problem = _entries(found, node)
    if problem:
        walk.fail("tunnel", where, problem, f"{REPAIRED}: `ip neigh show dev {device}`, `bridge fdb show dev {device}`")
    else:
        walk.ok("tunnel", where, f"{device} leads to {node.meta.name} at {found.forwarding}")


def _entries(found: PeerObservation, node: objects.Node) -> str:
    if found.error and not found.route:
        return found.error
    if not found.route_right:
        return f"the route to {node.meta.name}'s tunnel address {node.network.tunnel_address}: {found.route}"
    if not found.neighbour_right:
        there = f"it says {found.neighbour}" if found.neighbour else "it is missing"
        return f"the neighbour entry of {node.network.tunnel_address} ({node.meta.name}) is not right: {there}"
    if not found.forwarding_right:
        there = f"it says {found.forwarding}" if found.forwarding else "it is missing"
        return f"the FDB entry of {node.network.tunnel_mac} ({node.meta.name}) is not right: {there}"
    return ""


def underlay(walk: HopRecorder, where: str, node: objects.Node, here: PathObservation) -> None:
    """Checks that the other host's fairwayd answers a small UDP packet on the underlay."""
    found = _peer_of(here, node.meta.id)
    if found is None:
        walk.skip("underlay", where, f"{node.meta.name} was not probed")
    elif found.underlay.answered:
        walk.ok(
            "underlay",
            where,
            f"{node.meta.name} answers at {node.address} in {milliseconds(found.underlay.latency_seconds)}",
        )
    elif found.underlay_neighbour:
        walk.fail("underlay", where, found.underlay_neighbour, f"`ip neigh flush to {node.address}`, and who set it?")
    else:
        walk.fail(
            "underlay",
            where,
            f"{node.meta.name} does not answer at {node.address}{format_filters(here.other_filters)}",
            f"is it up? `ping {node.address}`; look at cables, addresses and firewalls between the two",
        )


def sites(
    walk: HopRecorder, own: objects.Node, node: objects.Node, relay: objects.Node | None, here: PathObservation
) -> None:
    """Does the check of `underlay` for a host in another site."""
    found = _peer_of(here, node.meta.id)
    where = own.meta.name
    who = f"{node.meta.name} in zone {zone_of(node) or '(none)'}"
    how = format_path(own, node, relay)
    if found is None:
        walk.skip("sites", where, f"{node.meta.name} was not probed")
    elif found.underlay.answered:
        latency = milliseconds(found.underlay.latency_seconds)
        mtu_bytes = found.overlay_large.size_bytes
        walk.ok("sites", where, f"{who} answers in {latency} {how}; MTU {mtu_bytes}")
    else:
        message = f"{who} does not answer {how}{format_filters(here.other_filters)}"
        walk.fail("sites", where, message, path_advice(own, node, relay))


def overlay(
    walk: HopRecorder,
    where: str,
    node: objects.Node,
    here: PathObservation,
    there: PathObservation | str,
    tunnel_ports: str,
) -> None:
    """Checks that small and full-size VXLAN packets get through. `tunnel_ports` names the UDP ports, for advice."""
    found = _peer_of(here, node.meta.id)
    if found is None:
        walk.skip("overlay", where, f"{node.meta.name} was not probed")
        return
    if not found.overlay.answered:
        if not found.underlay.answered:
            walk.skip("overlay", where, "nothing gets through on the underlay")
            return
        filters = [*here.other_filters]
        if not isinstance(there, str):
            filters += [f"{packet_filter} on {node.meta.name}" for packet_filter in there.other_filters]
        walk.fail(
            "overlay",
            where,
            f"{node.meta.name} answers on the underlay and not over VXLAN: the UDP packets of the tunnel are lost"
            f"{format_filters(filters)}",
            f"allow UDP port {tunnel_ports} between the hosts, in both directions",
        )
    elif not found.overlay_large.answered:
        walk.fail(
            "MTU",
            where,
            f"packets of {found.overlay_large.size_bytes} bytes do not arrive at {node.meta.name}, small ones do: "
            "the path carries less than the hosts' MTU says",
            "correct the MTU on the path; fairwayd lowers that of the overlay once it has measured the path",
        )
    else:
        walk.ok(
            "overlay", where, f"{node.meta.name} answers over VXLAN in {milliseconds(found.overlay.latency_seconds)}"
        )


def peer(walk: HopRecorder, node: objects.Node, there: PathObservation | str, back: objects.Node) -> None:
    """Checks the other host and its return path."""
    where = node.meta.name
    if isinstance(there, str):
        walk.fail("peer", where, f"the host {there}", "look at `fairway doctor`")
        return
    if not there.forwarding:
        _no_forwarding(walk, where)
    if not there.tunnel.there or not there.tunnel.up:
        word = "down" if there.tunnel.there else "missing"
        walk.fail("peer", where, f"the VXLAN device {there.tunnel.device} is {word}", REPAIRED)
        return
    found = _peer_of(there, back.meta.id)
    problem = _entries(found, back) if found is not None else f"it does not know {back.meta.name}"
    problem = problem or next(
        (f"the way back to {route.address}: {route.error}" for route in there.routes if route.error), ""
    )
    strays = [route for route in there.routes if not route.error and route.device != there.tunnel.device]
    if problem:
        walk.fail("peer", where, problem, REPAIRED)
    elif strays:
        walk.fail(
            "peer",
            where,
            f"the way back to {strays[0].address} goes by "
            f"{strays[0].device}{_format_gateway(strays[0].gateway)}, not the overlay",
            f"look for a route or rule of another program: `ip rule`, `ip route get {strays[0].address}`",
        )
    else:
        walk.ok("peer", where, f"the way back to {back.meta.name} is there")
    kernel(walk, where, there)


def _peer_of(seen: PathObservation, node_id: str) -> PeerObservation | None:
    return next((peer for peer in seen.peers if peer.node_id == node_id), None)


def _format_gateway(gateway: str) -> str:
    return f" via {gateway}" if gateway else ""
