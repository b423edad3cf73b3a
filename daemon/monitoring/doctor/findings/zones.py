"""Checks that voters are placed so that consensus is fast and survives the loss of a zone. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence

from daemon.monitoring.doctor.findings.builders import warning
from daemon.state.pending_reasons import ZONE_LABEL
from proto import objects_pb2 as objects
from proto.doctor_pb2 import Finding

ROUND_TRIP_MS_MAX = 100


def zone_findings(nodes: Sequence[objects.Node], round_trips_ms: Mapping[str, Mapping[str, int]]) -> Iterator[Finding]:
    """Yields the warnings. `round_trips_ms` is keyed by the measuring voter's id, then by the other voter's."""
    voters = {node.meta.id: node for node in nodes if node.voter}
    zones = {node.meta.labels.get(ZONE_LABEL) for node in nodes} - {None}
    for zone, votes in Counter(node.meta.labels.get(ZONE_LABEL) for node in voters.values()).items():
        if zone and len(zones) > 1 and len(voters) > 1 and 2 * votes > len(voters):
            yield warning(
                "zones",
                f"zone {zone} has {votes} of {len(voters)} voters: without it, the other zones have no leader",
                "have voters in three zones; or give the services of the other zones `on_disconnect: keep`",
            )
    slow_pairs = [
        (rtt_ms, *sorted((voters[first].meta.name, voters[second].meta.name)))
        for first in voters.keys() & round_trips_ms.keys()
        for second, rtt_ms in round_trips_ms[first].items()
        if second in voters and rtt_ms > ROUND_TRIP_MS_MAX
    ]
    if slow_pairs:
        rtt_ms, first, second = max(slow_pairs)
        yield warning(
            "zones",
            f"the round trip between the voters {first} and {second} takes {rtt_ms} ms: changes and elections are slow",
            f"keep voters within {ROUND_TRIP_MS_MAX} ms of each other, and make distant hosts workers or a region",
        )
