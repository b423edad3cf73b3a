"""Measures request rate, errors and latency of this host's proxy for `fairway stats --http`, metrics and doctor.

A flow is the requests of one caller to one route of a service.
"""

from __future__ import annotations

import contextlib
from collections import deque
from collections.abc import Iterator

import trio

from daemon.agent.reports import Reports
from daemon.node.host.conditions import FAILING_ROUTES, PROXY_MEMORY
from net.errors import NetworkError
from net.proxy.memory import SHEDDING
from net.proxy.model import ProxySettings
from net.proxy.process import Envoy
from net.proxy.traffic import Counts, Flow, is_below, last_lines, read_answers, read_counts, read_sums, rotate_logs
from proto.http_pb2 import ReadTrafficReply, ReadTrafficRequest, RouteTraffic
from proto.objects_pb2 import NodeCondition
from proto.process import clock
from spec.formatting import bytes_text, names_text

SAMPLE_INTERVAL_S = 5.0  # Envoy merges its histograms no more often
WINDOW_S = 60
LOG_LINES_MAX = 1_000
FAILING_SHARE = 0.1  # a route is failing if this fraction of its requests ends with 5xx
FAILING_PER_SECOND_MIN = 0.3
LOW_MEMORY_CLEAR_SHARE = 0.7  # the low-memory condition ends below this fraction of the memory limit

# Counts by flow, and counts of the proxy's own responses by route and status.
Totals = tuple[dict[Flow, Counts], dict[tuple[str, str], int]]


class Traffic:
    def __init__(self, settings: ProxySettings, reports: Reports) -> None:
        self._settings = settings
        self._reports = reports
        self._samples: deque[tuple[float, dict[Flow, Counts]]] = deque(maxlen=int(WINDOW_S / SAMPLE_INTERVAL_S) + 1)
        self.failing: list[tuple[str, str]] = []  # service and route
        self._envoy: Envoy | None = None
        self._short_of_memory = False

    @property
    def counts(self) -> dict[Flow, Counts]:
        return self._samples[-1][1] if self._samples else {}

    @property
    def last_sample(self) -> tuple[float, dict[Flow, Counts]] | None:
        """Returns the time of the last sample, in monotonic seconds, and its counters."""
        return self._samples[-1] if self._samples else None

    async def totals(self) -> Totals:
        """Reads the current counters, including those that only metrics need. They are empty if no proxy answers."""
        if (envoy := self._envoy) is not None:
            with contextlib.suppress(NetworkError):
                return await trio.to_thread.run_sync(_read_totals, envoy)
        return {}, {}

    async def sample(self, envoy: Envoy | None) -> None:
        """Samples the proxy's counters if a sample is due. Raises NetworkError, OSError."""
        self._envoy = envoy
        if envoy is None:
            self._samples.clear()
            self._report_memory(0)
        elif not self._samples or clock.monotonic_s() >= self._samples[-1][0] + SAMPLE_INTERVAL_S:
            self._report_memory(int((await trio.to_thread.run_sync(envoy.ask, "/memory"))["allocated"]))
            await trio.to_thread.run_sync(rotate_logs, self._settings.log_folder)
            self._samples.append((clock.monotonic_s(), await trio.to_thread.run_sync(read_counts, envoy)))
        else:
            return
        failing_routes = sorted(
            {
                (flow.service, flow.route)
                for flow in self._recent()
                if flow.errors_per_second >= max(FAILING_SHARE * flow.requests_per_second, FAILING_PER_SECOND_MIN)
            }
        )
        if failing_routes != self.failing:
            self.failing = failing_routes
            message = failing_text(["/".join(flow) for flow in failing_routes])
            conditions = [NodeCondition(kind=FAILING_ROUTES, message=message)] if failing_routes else []
            self._reports.conditions(FAILING_ROUTES, conditions)

    def _report_memory(self, used_bytes: int) -> None:
        """Reports low memory as a node condition, since connections shed by the proxy show in no route's errors."""
        limit_bytes = self._settings.memory_bytes_max
        is_low = used_bytes >= limit_bytes * (LOW_MEMORY_CLEAR_SHARE if self._short_of_memory else SHEDDING)
        if is_low != self._short_of_memory:
            self._short_of_memory = is_low
            message = f"the proxy is near its limit of {bytes_text(limit_bytes)}; raise proxy.memory_bytes_max"
            self._reports.conditions(
                PROXY_MEMORY, [NodeCondition(kind=PROXY_MEMORY, message=message)] if is_low else []
            )

    async def read(self, request: ReadTrafficRequest) -> ReadTrafficReply:
        if count := min(request.log_lines, LOG_LINES_MAX):
            return ReadTrafficReply(
                log=await trio.to_thread.run_sync(
                    last_lines, self._settings.log_folder, request.prefix, count, frozenset(request.apps)
                )
            )
        return ReadTrafficReply(
            routes=(flow for flow in self._recent() if is_below(f"{flow.service}/{flow.route}", request.prefix))
        )

    def _recent(self) -> Iterator[RouteTraffic]:
        if len(self._samples) < 2:
            return
        (started_s, first_counts) = self._samples[0]
        (ended_s, last_counts) = self._samples[-1]
        for flow, counts in last_counts.items():
            delta = counts.since(first_counts.get(flow, Counts()))
            if requests := sum(delta.by_class.values()):
                yield RouteTraffic(
                    service=flow[0],
                    route=flow[1],
                    caller=flow[2],
                    requests_per_second=requests / (ended_s - started_s),
                    errors_per_second=delta.by_class.get("5xx", 0) / (ended_s - started_s),
                    within_ms=delta.within_ms,
                )


def failing_text(routes: list[str]) -> str:
    return f"{FAILING_SHARE:.0%} or more of the requests to {names_text(routes, 'routes')} end with 5xx"


def _read_totals(envoy: Envoy) -> Totals:
    counts = read_counts(envoy)
    read_sums(envoy, counts)
    return counts, read_answers(envoy)
