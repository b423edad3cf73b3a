"""Finds problems with other regions. Pure."""

from __future__ import annotations

from daemon.monitoring.health.findings import Check, warning
from proto.doctor_pb2 import Finding
from proto.regions_pb2 import Region
from spec import alerts as names
from spec.pages import Page

REGIONS = Check("regions", names.REGION_SILENT)


def region_finding(region: Region) -> Finding | None:
    name = region.meta.name
    detail = f": {region.problem}" * bool(region.problem)
    if region.state == Region.STATE_SILENT:
        advice = (
            f"run `fairway doctor` in {name}, and see that its API port and join port are open to this region's "
            f"voters; if it has moved, run `fairway region update {name} --address HOST`"
        )
        return warning(REGIONS, f"region {name} does not answer{detail}", advice)
    if region.state == Region.STATE_REFUSING:
        advice = f"pair them again; see {Page.REGIONS}"
        return warning(REGIONS, f"region {name} no longer accepts this one", advice)
    # Pairing is the handshake that links two regions.
    if region.state == Region.STATE_PAIRING and region.problem:
        advice = f"it is tried again; run `fairway doctor` in {name}"
        return warning(REGIONS, f"region {name} has not confirmed the pairing{detail}", advice)
    # A gateway is a host of the other region that accepts calls to the services which that region exports.
    if region.gateway_problem:
        message = f"the exports of region {name} cannot be reached: {region.gateway_problem}"
        return warning(REGIONS, message, gateway_advice(name))
    return None


def gateway_advice(name: str) -> str:
    return (
        f"open that port at the hosts of {name} that serve routes; if they are behind NAT, run `fairway host "
        "public-address` there"
    )
