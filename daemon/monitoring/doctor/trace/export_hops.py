"""Checks the hops to a service of another region: the proxy of the caller's host, and that region's gateways. Pure."""

from __future__ import annotations

from daemon.monitoring.doctor.findings.regions import gateway_advice
from daemon.monitoring.doctor.trace.ends import Exported, Target
from daemon.monitoring.doctor.trace.walk import HopRecorder, milliseconds
from proto.doctor_pb2 import PathObservation
from proto.rules.addresses import host_port_text


def to_export(
    walk: HopRecorder, where: str, target: Target, exported: Exported, here: PathObservation, far: PathObservation | str
) -> None:
    """Adds the hops to another region's export to the trace.

    `far` is what the source's host has seen of the gateways.
    """
    region = exported.peer.name
    ports = [port.number for port in exported.export.ports]
    if target.protocol != "tcp" or target.port not in (0, *ports):
        listed = ", ".join(map(str, ports))
        walk.fail(
            "export", region, f"{target.label} is exported at the TCP ports {listed}", "see x-fairway.export there"
        )
        return
    walk.ok("export", region, f"{target.label} is exported to this region")
    for result in here.connects:
        if result.connected:
            walk.ok("proxy", where, f"the proxy for other regions accepts in {milliseconds(result.seconds)}")
        else:
            advice = "the export must admit this service, and a policy here must allow it; see `fairway doctor` too"
            walk.fail("proxy", where, f"{host_port_text(result.address, result.port)}: {result.error}", advice)
    if isinstance(far, str):
        walk.fail("gateway", where, f"the host {far}", "look at `fairway doctor`")
    elif reached := [attempt for attempt in far.connects if attempt.connected]:
        for result in reached:
            walk.ok("gateway", region, f"{result.address} accepts in {milliseconds(result.seconds)}")
        walk.note("tasks", region, "they were not traced", f"`fairway ps {exported.export.app} --regions {region}`")
    else:
        tried = "; ".join(
            f"{host_port_text(attempt.address, attempt.port)}: {attempt.error}" for attempt in far.connects
        )
        walk.fail(
            "gateway", region, tried or "the region has no healthy host that serves routes", gateway_advice(region)
        )
