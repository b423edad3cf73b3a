"""Exports the request counters of this host's HTTP proxy as metrics. A flow is a (service, route, caller) tuple."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from daemon.network.ingress.traffic import Totals, Traffic
from daemon.node.metrics import Family, Owner, Sample
from net.proxy.model import INGRESS
from net.proxy.traffic import Counts, Flow
from spec.app import DEFAULT_TENANT


class RouteMetrics:
    def __init__(self, traffic: Traffic) -> None:
        self._traffic = traffic
        self._totals: Totals = {}, {}

    async def refresh(self) -> None:
        self._totals = await self._traffic.totals()

    def __call__(self) -> Iterator[Family]:
        return route_metrics(*self._totals)


def route_metrics(counts: Mapping[Flow, Counts], proxy_responses: Mapping[tuple[str, str], int]) -> Iterator[Family]:
    """Yields the route metrics. `proxy_responses` counts the proxy's own responses by full route name and status.

    The number of routes in the cluster bounds the number of series.
    """
    requests: list[Sample] = []
    durations: list[Sample] = []
    for flow, route_counts in sorted(counts.items()):
        service, route, caller = flow
        labels = {"service": service, "route": route, "caller": caller}
        owner = _owner(service)
        if caller != INGRESS and _owner(caller).tenant != owner.tenant:
            owner = Owner()  # the series names two tenants, so it belongs to neither
        requests += [
            Sample({**labels, "status": name}, count, "", owner) for name, count in route_counts.by_class.items()
        ]
        total = max(route_counts.within_ms.values(), default=0)
        buckets = {f"{bound / 1000:g}": count for bound, count in sorted(route_counts.within_ms.items())} | {
            "+Inf": total
        }
        durations += [Sample({**labels, "le": bound}, count, "_bucket", owner) for bound, count in buckets.items()]
        durations += [Sample(labels, route_counts.sum_ms / 1000, "_sum", owner), Sample(labels, total, "_count", owner)]
    proxy_samples = []
    for (name, status), count in sorted(proxy_responses.items()):
        service, _, route = name.rpartition("/")
        proxy_samples.append(Sample({"service": service, "route": route, "code": status}, count, "", _owner(service)))
    yield Family("fairway_http_requests_total", "counter", "Requests that routes passed on to services.", requests)
    yield Family("fairway_http_request_seconds", "histogram", "Time until a service had answered.", durations)
    yield Family(
        "fairway_http_proxy_responses_total",
        "counter",
        "Requests that the ingress answered itself: redirects, refusals, fixed responses and gateway errors.",
        proxy_samples,
    )


def _owner(service: str) -> Owner:
    """Returns the owner of a service named [TENANT/]APP/SERVICE."""
    if not service:
        return Owner()
    tenant, app, _ = [DEFAULT_TENANT, "", *service.split("/")][-3:]
    return Owner(tenant or DEFAULT_TENANT, app)
