"""Checks the hops between two hosts: rules, routes, tunnel, underlay, overlay and return path. Pure.

A hop is one checked step in the output of `fairway network trace`. `at_source` and `at_destination` are what the two
hosts observed; for a host that did not answer, a string with the reason takes the place of the observation.
"""

from __future__ import annotations

from daemon.monitoring.doctor.trace.ends import Source, Target
from daemon.monitoring.doctor.trace.hop_recorder import REPAIRED, HopRecorder, format_filters, milliseconds
from daemon.monitoring.health.findings import format_list
from daemon.monitoring.health.topics.sites import format_path, path_advice
from proto import objects_pb2 as objects
from proto.doctor_pb2 import PathObservation, PeerObservation
from proto.rules.paths import zone_of

# Hosts with Fairway 0.1 do not fill `broken_rules`. Instead, the entries of `differences` with these prefixes are used.
_LEGACY_BROKEN_PREFIXES = ("missing chain", "missing set", "other rules in chain")


def kernel(recorder: HopRecorder, location: str, observation: PathObservation) -> None:
    """Checks a host's packet rules, its connection table, and whether fairwayd recently had to repair its network."""
    broken = observation.broken_rules or [
        difference for difference in observation.differences if difference.startswith(_LEGACY_BROKEN_PREFIXES)
    ]
    if broken:
        recorder.fail(
            "rules", location, f"the kernel's packet rules are not as they should be: {format_list(broken)}", REPAIRED
        )
    if observation.conntrack_full:
        recorder.fail(
            "connections",
            location,
            "the kernel's table of connections is full: new connections are dropped",
            "raise net.netfilter.nf_conntrack_max with sysctl, and look who has so many (`conntrack -L`)",
        )
    if observation.recent_drift:
        recorder.note(
            "repairs",
            location,
            f"{len(observation.recent_drift)} differences were repaired within the last minute: "
            f"{format_list(observation.recent_drift)}",
            "find who changes the kernel's objects (a firewall's reload, a network manager, a script)",
        )


def egress(recorder: HopRecorder, location: str, target: Target, at_source: PathObservation) -> None:
    """Checks the route to an address outside the cluster."""
    if not at_source.forwarding:
        _no_forwarding(recorder, location)
    for lookup in at_source.routes:
        if lookup.error:
            recorder.fail(
                "route", location, f"{lookup.address}: {lookup.error}", "give the host a route to it (`ip route`)"
            )
        elif lookup.device == at_source.tunnel.device:
            recorder.fail(
                "route",
                location,
                f"{lookup.address} would go by the overlay",
                "its address overlaps the cluster's pools",
            )
        else:
            recorder.ok("route", location, f"{lookup.address} goes by {lookup.device}{_format_gateway(lookup.gateway)}")


def route(
    recorder: HopRecorder,
    location: str,
    target: Target,
    source: Source,
    node: objects.Node,
    task: objects.Task,
    at_source: PathObservation,
    at_destination: PathObservation | str,
) -> None:
    """Checks how the source host routes packets to one task."""
    if source.task is not None and not at_source.forwarding:
        _no_forwarding(recorder, location)
    address = target.in_path_family(task.address)
    gateway = target.in_path_family(node.network.tunnel_address)
    lookup = next((route for route in at_source.routes if route.address == address), None)
    if lookup is None:
        recorder.skip("route", location, f"the route to {address} was not looked up")
        return
    is_local = node.meta.id == source.node.meta.id
    if is_local:
        expected_device = at_destination.task.interface if not isinstance(at_destination, str) else ""
        is_correct = not lookup.error and lookup.device == expected_device
    else:
        expected_device = at_source.tunnel.device
        is_correct = not lookup.error and (lookup.device, lookup.gateway) == (expected_device, gateway)
    actual = lookup.error or f"it goes by {lookup.device}{_format_gateway(lookup.gateway)}"
    if is_correct:
        recorder.ok("route", location, f"{address} ({task.meta.name}): {actual}")
        return
    expected = f"it should go by {expected_device}" if is_local else f"it should go by {expected_device} via {gateway}"
    recorder.fail(
        "route",
        location,
        f"{address} ({task.meta.name}): {actual}; {expected}",
        f"look for a route or rule of another program: `ip rule`, `ip route get {address}`",
    )


def _no_forwarding(recorder: HopRecorder, location: str) -> None:
    recorder.fail(
        "forwarding",
        location,
        "IPv4 forwarding is off (net.ipv4.ip_forward=0): packets of tasks are not forwarded",
        "fairwayd turns it on again within seconds; find what turns it off",
    )


def tunnel(recorder: HopRecorder, location: str, node: objects.Node, at_source: PathObservation) -> None:
    """Checks the VXLAN device and its entries for the other host."""
    device = at_source.tunnel.device
    if not at_source.tunnel.there or not at_source.tunnel.up:
        recorder.fail(
            "tunnel",
            location,
            f"the VXLAN device {device} is {'down' if at_source.tunnel.there else 'missing'}",
            REPAIRED,
        )
        return
    observed = _peer_of(at_source, node.meta.id)
    if observed is None:
        recorder.skip("tunnel", location, f"{node.meta.name} is not known there yet")
        return
    problem = _tunnel_entries_problem(observed, node)
    if problem:
        recorder.fail(
            "tunnel", location, problem, f"{REPAIRED}: `ip neigh show dev {device}`, `bridge fdb show dev {device}`"
        )
    else:
        recorder.ok("tunnel", location, f"{device} leads to {node.meta.name} at {observed.forwarding}")


def _tunnel_entries_problem(observed: PeerObservation, node: objects.Node) -> str:
    if observed.error and not observed.route:
        return observed.error
    if not observed.route_right:
        return f"the route to {node.meta.name}'s tunnel address {node.network.tunnel_address}: {observed.route}"
    if not observed.neighbour_right:
        actual = f"it says {observed.neighbour}" if observed.neighbour else "it is missing"
        return f"the neighbour entry of {node.network.tunnel_address} ({node.meta.name}) is not right: {actual}"
    if not observed.forwarding_right:
        actual = f"it says {observed.forwarding}" if observed.forwarding else "it is missing"
        return f"the FDB entry of {node.network.tunnel_mac} ({node.meta.name}) is not right: {actual}"
    return ""


def underlay(recorder: HopRecorder, location: str, node: objects.Node, at_source: PathObservation) -> None:
    """Checks that the other host's fairwayd answers a small UDP packet on the underlay."""
    observed = _peer_of(at_source, node.meta.id)
    if observed is None:
        recorder.skip("underlay", location, f"{node.meta.name} was not probed")
    elif observed.underlay.answered:
        recorder.ok(
            "underlay",
            location,
            f"{node.meta.name} answers at {node.address} in {milliseconds(observed.underlay.latency_seconds)}",
        )
    elif observed.underlay_neighbour:
        recorder.fail(
            "underlay", location, observed.underlay_neighbour, f"`ip neigh flush to {node.address}`, and who set it?"
        )
    else:
        recorder.fail(
            "underlay",
            location,
            f"{node.meta.name} does not answer at {node.address}{format_filters(at_source.other_filters)}",
            f"is it up? `ping {node.address}`; look at cables, addresses and firewalls between the two",
        )


def sites(
    recorder: HopRecorder,
    source_node: objects.Node,
    node: objects.Node,
    relay: objects.Node | None,
    at_source: PathObservation,
) -> None:
    """Checks that a host in another site answers, as `underlay` does within a site."""
    observed = _peer_of(at_source, node.meta.id)
    location = source_node.meta.name
    host_text = f"{node.meta.name} in zone {zone_of(node) or '(none)'}"
    path_text = format_path(source_node, node, relay)
    if observed is None:
        recorder.skip("sites", location, f"{node.meta.name} was not probed")
    elif observed.underlay.answered:
        latency = milliseconds(observed.underlay.latency_seconds)
        mtu_bytes = observed.overlay_large.size_bytes
        recorder.ok("sites", location, f"{host_text} answers in {latency} {path_text}; MTU {mtu_bytes}")
    else:
        message = f"{host_text} does not answer {path_text}{format_filters(at_source.other_filters)}"
        recorder.fail("sites", location, message, path_advice(source_node, node, relay))


def overlay(
    recorder: HopRecorder,
    location: str,
    node: objects.Node,
    at_source: PathObservation,
    at_destination: PathObservation | str,
    tunnel_ports: str,
) -> None:
    """Checks that small and full-size VXLAN packets get through. `tunnel_ports` names the UDP ports, for advice."""
    observed = _peer_of(at_source, node.meta.id)
    if observed is None:
        recorder.skip("overlay", location, f"{node.meta.name} was not probed")
        return
    if not observed.overlay.answered:
        if not observed.underlay.answered:
            recorder.skip("overlay", location, "nothing gets through on the underlay")
            return
        filters = [*at_source.other_filters]
        if not isinstance(at_destination, str):
            filters += [f"{packet_filter} on {node.meta.name}" for packet_filter in at_destination.other_filters]
        recorder.fail(
            "overlay",
            location,
            f"{node.meta.name} answers on the underlay and not over VXLAN: the UDP packets of the tunnel are lost"
            f"{format_filters(filters)}",
            f"allow UDP port {tunnel_ports} between the hosts, in both directions",
        )
    elif not observed.overlay_large.answered:
        recorder.fail(
            "MTU",
            location,
            f"packets of {observed.overlay_large.size_bytes} bytes do not arrive at {node.meta.name}, small ones do: "
            "the path carries less than the hosts' MTU says",
            "correct the MTU on the path; fairwayd lowers that of the overlay once it has measured the path",
        )
    else:
        recorder.ok(
            "overlay",
            location,
            f"{node.meta.name} answers over VXLAN in {milliseconds(observed.overlay.latency_seconds)}",
        )


def peer(
    recorder: HopRecorder, node: objects.Node, at_destination: PathObservation | str, source_node: objects.Node
) -> None:
    """Checks the other host and its return path."""
    location = node.meta.name
    if isinstance(at_destination, str):
        recorder.fail("peer", location, f"the host {at_destination}", "look at `fairway doctor`")
        return
    if not at_destination.forwarding:
        _no_forwarding(recorder, location)
    if not at_destination.tunnel.there or not at_destination.tunnel.up:
        state = "down" if at_destination.tunnel.there else "missing"
        recorder.fail("peer", location, f"the VXLAN device {at_destination.tunnel.device} is {state}", REPAIRED)
        return
    observed = _peer_of(at_destination, source_node.meta.id)
    problem = (
        _tunnel_entries_problem(observed, source_node)
        if observed is not None
        else f"it does not know {source_node.meta.name}"
    )
    problem = problem or next(
        (f"the way back to {route.address}: {route.error}" for route in at_destination.routes if route.error), ""
    )
    stray_routes = [
        route for route in at_destination.routes if not route.error and route.device != at_destination.tunnel.device
    ]
    if problem:
        recorder.fail("peer", location, problem, REPAIRED)
    elif stray_routes:
        recorder.fail(
            "peer",
            location,
            f"the way back to {stray_routes[0].address} goes by "
            f"{stray_routes[0].device}{_format_gateway(stray_routes[0].gateway)}, not the overlay",
            f"look for a route or rule of another program: `ip rule`, `ip route get {stray_routes[0].address}`",
        )
    else:
        recorder.ok("peer", location, f"the way back to {source_node.meta.name} is there")
    kernel(recorder, location, at_destination)


def _peer_of(observation: PathObservation, node_id: str) -> PeerObservation | None:
    return next((peer for peer in observation.peers if peer.node_id == node_id), None)


def _format_gateway(gateway: str) -> str:
    return f" via {gateway}" if gateway else ""
