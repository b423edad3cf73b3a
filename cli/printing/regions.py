"""Prints the state of the other regions (linked clusters) for `fairway status`."""

from __future__ import annotations

from cli.printing import humanize, output
from proto.regions_api_pb2 import ListRegionsReply
from proto.regions_pb2 import Region


def print_peers(listing: ListRegionsReply) -> None:
    if listing.regions:
        print()
        rows = (_row(region, listing.now_unix_ms) for region in listing.regions)
        output.print_table(("REGION", "STATE", "SINCE", "HOSTS READY", "ALERTS", "PROBLEM"), rows)


def _row(region: Region, now_unix_ms: int) -> tuple[str, ...]:
    health = region.report.health
    has_health = region.state == Region.STATE_ANSWERING and region.report.HasField("health")
    return (
        region.meta.name,
        humanize.enum(Region.State.DESCRIPTOR, region.state),
        humanize.age(region.state_since_unix_ms, now_unix_ms),
        f"{health.nodes_ready}/{health.nodes}" if has_health else "-",
        str(health.alerts_firing) if has_health else "-",
        region.problem,
    )
