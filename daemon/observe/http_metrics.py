"""What this host's proxy has counted, as metrics. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from daemon.observe.metrics import LABEL_SETS_MAX, Family, Sample
from net.proxy.traffic import Counts, Flow


def http_metrics(counts: Mapping[Flow, Counts]) -> Iterator[Family]:
    """Of the busiest routes, where there are very many."""
    requests: list[Sample] = []
    durations: list[Sample] = []
    for flow in sorted(counts, key=lambda each: -sum(counts[each].by_class.values()))[:LABEL_SETS_MAX]:
        labels, within = dict(zip(("service", "route", "caller"), flow, strict=True)), counts[flow].within_ms
        requests += [Sample({**labels, "status": name}, count) for name, count in counts[flow].by_class.items()]
        durations += [
            Sample({**labels, "le": f"{bound / 1000:g}"}, within[bound], "_bucket") for bound in sorted(within)
        ]
        total = max(within.values(), default=0)
        durations += [Sample({**labels, "le": "+Inf"}, total, "_bucket"), Sample(labels, total, "_count")]
    if counts:
        yield Family("fairway_http_requests_total", "counter", "Requests that routes passed on to services.", requests)
        yield Family("fairway_http_request_seconds", "histogram", "Time until a service had answered.", durations)
