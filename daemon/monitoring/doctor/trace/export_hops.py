"""Checks the hops to a service of another region: the proxy of the caller's host, and that region's gateways. Pure.

A hop is one checked step in the output of `fairway network trace`. An export is a service that its region offers to
other regions, and a gateway is a host of that region that accepts such calls.
"""

from __future__ import annotations

from daemon.monitoring.doctor.trace.ends import Exported, Target
from daemon.monitoring.doctor.trace.hop_recorder import HopRecorder, milliseconds
from daemon.monitoring.health.topics.regions import gateway_advice
from proto.doctor_pb2 import PathObservation
from proto.rules.addresses import host_port_text


def to_export(
    recorder: HopRecorder,
    location: str,
    target: Target,
    exported: Exported,
    at_source: PathObservation,
    gateways: PathObservation | str,
) -> None:
    """Adds the hops to another region's export to the trace.

    `gateways` is what the source's host has seen of the gateways.
    """
    region = exported.peer.name
    ports = [port.number for port in exported.export.ports]
    if target.protocol != "tcp" or target.port not in (0, *ports):
        ports_text = ", ".join(map(str, ports))
        recorder.fail(
            "export", region, f"{target.label} is exported at the TCP ports {ports_text}", "see x-fairway.export there"
        )
        return
    recorder.ok("export", region, f"{target.label} is exported to this region")
    for result in at_source.connects:
        if result.connected:
            recorder.ok("proxy", location, f"the proxy for other regions accepts in {milliseconds(result.seconds)}")
        else:
            advice = "the export must admit this service, and a policy here must allow it; see `fairway doctor` too"
            recorder.fail("proxy", location, f"{host_port_text(result.address, result.port)}: {result.error}", advice)
    if isinstance(gateways, str):
        recorder.fail("gateway", location, f"the host {gateways}", "look at `fairway doctor`")
    elif successes := [attempt for attempt in gateways.connects if attempt.connected]:
        for result in successes:
            recorder.ok("gateway", region, f"{result.address} accepts in {milliseconds(result.seconds)}")
        recorder.note("tasks", region, "they were not traced", f"`fairway ps {exported.export.app} --regions {region}`")
    else:
        failures_text = "; ".join(
            f"{host_port_text(attempt.address, attempt.port)}: {attempt.error}" for attempt in gateways.connects
        )
        recorder.fail(
            "gateway",
            region,
            failures_text or "the region has no healthy host that serves routes",
            gateway_advice(region),
        )
