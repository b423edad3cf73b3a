"""Defines the names and paths that hosts and a Prometheus configuration must agree on."""

from __future__ import annotations

import re
from urllib.parse import parse_qsl

METRICS_NAME = "metrics.fairway"  # in every host's certificate, since Prometheus expects one name for all targets
METRICS_PATH = "/metrics"
HOSTS_PATH = "/discovery/hosts"
SERVICES_PATH = "/discovery/services"
CLUSTER_LABEL = "fairway_cluster"
# The metric families that only the leader serves.
CLUSTER_WIDE = "fairway_(cluster_.+|service_tasks_.+|alerts_.+)"


def query_parameters(path: str) -> tuple[dict[str, str], list[str]]:
    """Splits the query of a path into what service discovery can pass on, and the names of what it cannot.

    Each parameter becomes a Prometheus label, so it can have only one value. One invalid label name makes Prometheus 2
    refuse the whole list of targets.
    """
    parameters = dict[str, str]()
    dropped_names = dict[str, None]()
    for name, value in parse_qsl(path.partition("?")[2]):
        is_label = re.fullmatch("[A-Za-z0-9_]+", name)
        if name in parameters or not is_label:
            dropped_names[name] = None
        if is_label:
            parameters[name] = value
    return parameters, list(dropped_names)


def without_query(path: str) -> str:
    """Strips the query from a path for use in messages, because it may hold a token."""
    return path.partition("?")[0]
