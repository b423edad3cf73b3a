"""Finds hosts whose clock differs from that of the others. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from statistics import median

from daemon.monitoring.health.cluster_facts import ClusterFacts
from daemon.monitoring.health.findings import Check, error, warning
from proto.doctor_pb2 import Finding

CLOCKS = Check("clocks", why_no_problem="it takes a call to every host; a clock that is far off raises host-unhealthy")
CLOCK_SKEW_MS_WARN = 500
CLOCK_SKEW_MS_ERROR = 5_000


def clock_findings(facts: ClusterFacts) -> Iterator[Finding]:
    """Compares each host's clock with the median of all, since it takes a majority to say which is wrong."""
    answers = facts.replies
    if len(answers) < 2:
        return
    median_offset_ms = median(answer.clock_offset_ms for answer in answers.values())
    for node_id, answer in answers.items():
        skew_ms = answer.clock_offset_ms - median_offset_ms
        minimum_skew_ms = abs(skew_ms) - answer.clock_error_ms
        if minimum_skew_ms < CLOCK_SKEW_MS_WARN:
            continue
        build_finding = error if minimum_skew_ms >= CLOCK_SKEW_MS_ERROR else warning
        direction = "ahead of" if skew_ms > 0 else "behind"
        finding = build_finding(
            CLOCKS,
            f"the clock is {abs(skew_ms) / 1000:.1f} s {direction} that of the other hosts",
            "run chrony or systemd-timesyncd there; certificates may be refused when clocks differ by much",
        )
        finding.where = facts.host_names.get(node_id, node_id)
        yield finding
