"""The feature of metrics: the collector, the families that need a refresh, and the port."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from daemon.agent.session.connection import Leader
from daemon.monitoring.metrics.cluster import ClusterMetrics
from daemon.monitoring.metrics.pages import pages
from daemon.monitoring.metrics.routes import RouteMetrics
from daemon.monitoring.metrics.scrapers import Scrapers, ScrapersApi
from daemon.monitoring.metrics.server import MetricsServer
from daemon.monitoring.metrics.usage import UsageMetrics
from daemon.node.config.settings import metrics_port
from daemon.operations.backup.cluster.metrics import backup_metrics
from daemon.server.assembly.feature import Feature
from daemon.server.assembly.parts import Parts
from proto.metrics_pb2 import MetricsPort


def metrics(parts: Parts) -> Iterator[Feature]:
    usage, routes = UsageMetrics(parts.usage, parts.view), RouteMetrics(parts.proxy.traffic)
    parts.metrics.before_reading(usage.refresh)
    parts.metrics.before_reading(routes.refresh)
    yield Feature(
        side_loops={"usage": parts.usage.run}, host_handlers=[ScrapersApi(parts.voter)], metrics=[usage, routes]
    )
    if port := metrics_port(parts.config):
        address = parts.config.metrics.listen_address or parts.config.api.listen_address
        yield Feature(side_loops={"metrics port": partial(_server(parts, port).run, address, port)})
    if parts.voter is not None and parts.backups is not None:
        cluster = ClusterMetrics(parts.voter)
        parts.metrics.before_reading(cluster.refresh)
        yield Feature(metrics=[cluster, partial(backup_metrics, parts.backups, parts.config.backup)])


def _server(parts: Parts, port: int) -> MetricsServer:
    def voters() -> list[Leader]:
        return [*filter(None, [parts.link.leader()]), *parts.places.voters()]

    store = parts.voter.store if parts.voter is not None else None
    scrapers = Scrapers(parts.identity, parts.revocations, store, parts.peers, voters)
    told = MetricsPort(number=port, open_to_tasks=parts.config.metrics.open_to_tasks)
    opened = partial(parts.reports.metrics_port, told)
    return MetricsServer(
        parts.identity, parts.machine.sockets, scrapers.admit, pages(parts.metrics, parts.voter, parts.reports), opened
    )
