"""Defines the pages that the metrics port serves.

`Visible` is a predicate that says whether the scraper may see the metrics of a given tenant and app.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from functools import partial

import trio

from daemon.agent.reports import Reports
from daemon.leader.context import VoterContext
from daemon.monitoring.metrics.cluster import TASKS_AT_ONCE_MAX
from daemon.monitoring.metrics.discovery import Group, host_targets, service_targets
from daemon.monitoring.metrics.server import Page
from daemon.node.errors import Kind, Refused
from daemon.node.metrics import Registry, Visible
from proto.process.fault_boundary import FaultBoundary
from proto.rules.scraping import HOSTS_PATH, METRICS_PATH, SERVICES_PATH
from raft.store import Store

Targets = Callable[[Store, Visible], Awaitable[list[Group]]]


def pages(registry: Registry, voter: VoterContext | None, reports: Reports) -> dict[str, Page]:
    boundary = FaultBoundary("service discovery")

    async def services(store: Store, visible: Visible) -> list[Group]:
        groups = await service_targets(store, visible, boundary)
        reports.faults(boundary.planner, boundary.faults)
        return groups

    return {
        METRICS_PATH: Page("text/plain; version=0.0.4; charset=utf-8", registry.read),
        HOSTS_PATH: Page("application/json", partial(_discover, voter, host_targets)),
        SERVICES_PATH: Page("application/json", partial(_discover, voter, services)),
    }


async def _discover(voter: VoterContext | None, targets: Targets, visible: Visible) -> str:
    """Returns the targets as JSON, even without a majority, so that a starting Prometheus has hosts to scrape."""
    if voter is None:
        raise Refused("this host is a worker; ask a voter for service discovery", Kind.NOT_FOUND)
    groups = await targets(voter.store, visible)
    pieces = []
    for start in range(0, len(groups), TASKS_AT_ONCE_MAX):
        pieces.append(json.dumps(groups[start : start + TASKS_AT_ONCE_MAX])[1:-1])
        await trio.lowlevel.checkpoint()
    return f"[{', '.join(pieces)}]\n"
