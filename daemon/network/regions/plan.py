"""Computes how one exchange of reports with a peer region changes the stored state of that region. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from copy import deepcopy

from daemon.network.regions.pairing import with_report
from daemon.network.regions.peer_report import minimal_report
from daemon.node.errors import Kind, Refused
from proto.regions_api_pb2 import ExchangeReportsReply
from proto.regions_pb2 import Region

SILENT_AFTER_S = 5.0  # a peer counts as unresponsive after failing for this long; longer than a leader election
SAMPLES_MAX = 15  # round-trip times that are remembered; the lowest is stored
ROUND_TRIP_STEP_MS_MIN = 5  # a new round-trip time is stored only if it differs by more than this and the share below
ROUND_TRIP_STEP_SHARE_MIN = 0.25


def after_answer(region: Region, reply: ExchangeReportsReply, samples_ms: Sequence[float], now_unix_ms: int) -> Region:
    """Returns the region as updated by a successful exchange. Raises Refused."""
    updated_region = with_report(region, reply)
    if not updated_region.HasField("report"):
        raise Refused("it sent no report")
    _set_state(updated_region, Region.STATE_ANSWERING, "", now_unix_ms)
    measured_ms = max(1, round(min(samples_ms)))
    stored_ms = region.round_trip_ms
    has_changed = abs(measured_ms - stored_ms) > max(ROUND_TRIP_STEP_MS_MIN, stored_ms * ROUND_TRIP_STEP_SHARE_MIN)
    if not stored_ms or (has_changed and (measured_ms < stored_ms or len(samples_ms) >= SAMPLES_MAX)):
        updated_region.round_trip_ms = measured_ms
    return updated_region


def after_failure(region: Region, failure: Refused, failing_s: float, now_unix_ms: int) -> Region:
    updated_region = deepcopy(region)
    if failure.kind is Kind.DENIED:
        _set_state(updated_region, Region.STATE_REFUSING, failure.message, now_unix_ms)
        if region.HasField("report"):
            updated_region.report.CopyFrom(minimal_report(region.report))
            updated_region.report_sha256 = b""
    elif region.state == Region.STATE_ANSWERING and failing_s >= SILENT_AFTER_S:
        _set_state(updated_region, Region.STATE_SILENT, failure.message, now_unix_ms)
    elif region.state in (Region.STATE_SILENT, Region.STATE_PAIRING) and failing_s >= SILENT_AFTER_S:
        updated_region.problem = failure.message
    return updated_region


def _set_state(region: Region, state: Region.State.ValueType, problem: str, now_unix_ms: int) -> None:
    if region.state != state:
        region.state = state
        region.state_since_unix_ms = now_unix_ms
    region.problem = problem
