"""Filters events, and computes which revision spans a voter has events for. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from daemon.state.history import owner_of_event
from proto.formats.shipped_files import is_project_files
from proto.objects_pb2 import Event
from raft.schema import Owner
from spec.app import DEFAULT_TENANT

EventPosition = tuple[int, int]  # an event's revision and its index within that revision; the same on every voter
Span = tuple[int, int]  # a range of revisions: (exclusive start, inclusive end)

SPANS_MAX = 1_000  # with more spans, the oldest gaps are no longer filled


@dataclass(frozen=True)
class EventFilter:
    tenants: tuple[str, ...] = ()  # empty: the events of all tenants and of the cluster itself
    kind: str = ""
    app: str = ""
    service: str = ""  # also matches the events of the service's tasks
    subject_id: str = ""
    since_unix_ms: int = 0
    until_unix_ms: int = 0
    warnings: bool = False  # only warnings
    notable: bool = False  # only events for which `is_notable` holds
    terms: tuple[str, ...] = ()  # search terms, case-folded

    def matches(self, event: Event) -> bool:
        return (
            event.unix_ms >= self.since_unix_ms
            and not 0 < self.until_unix_ms < event.unix_ms
            and (not self.tenants or tenant_of_event(event) in self.tenants)
            and self.kind in ("", event.kind)
            and self.app in ("", event.app)
            and (not self.service or self.service == _service_of(event))
            and self.subject_id in ("", event.subject_id)
            and (event.warning or not self.warnings)
            and (not self.notable or is_notable(event))
            and all(word in search_text(event) for word in self.terms)
        )


def tenant_of_event(event: Event) -> str:
    """Returns the event's tenant, or "" for an event of the cluster itself."""
    return (event.tenant or DEFAULT_TENANT) if owner_of_event(event) is Owner.TENANT else ""


def is_notable(event: Event) -> bool:
    """Returns whether the event is anything but a routine step of a task, or of a deploy's project files."""
    if event.kind == "image" and is_project_files(event.subject):
        return False
    return event.kind != "task" or bool(event.actor)


def search_text(event: Event) -> str:
    """Returns the text that a search matches against."""
    return f"{event.kind} {event.subject} {event.action} {event.actor} {event.message} {event.subject_id}".casefold()


def merge_spans(spans: Iterable[Span]) -> list[Span]:
    """Returns the spans sorted, with those that touch merged."""
    merged: list[Span] = []
    for after, until in sorted(spans):
        if merged and after <= merged[-1][1]:
            merged[-1] = merged[-1][0], max(until, merged[-1][1])
        elif after < until:
            merged.append((after, until))
    return merged if len(merged) <= SPANS_MAX else [(merged[0][0], merged[-SPANS_MAX][1]), *merged[1 - SPANS_MAX :]]


def gaps(covered: Sequence[Span], until: int) -> list[Span]:
    """Returns the spans up to revision `until` that are missing from `covered`, which is sorted and merged."""
    ends = [0, *(end for _, end in covered)]
    starts = [*(min(start, until) for start, _ in covered), until]
    return [(end, start) for end, start in zip(ends, starts, strict=True) if end < start]


def newest_overlap(left_spans: Sequence[Span], right_spans: Sequence[Span]) -> Span | None:
    """Returns the newest span common to both lists, which are sorted and merged."""
    left = list(left_spans)
    right = list(right_spans)
    while left and right:
        after = max(left[-1][0], right[-1][0])
        until = min(left[-1][1], right[-1][1])
        if after < until:
            return after, until
        (left if left[-1][0] == after else right).pop()
    return None


def _service_of(event: Event) -> str:
    name = event.subject.partition("/")[2]
    return name.rpartition(".")[0] if event.kind == "task" else name if event.kind == "service" else ""
