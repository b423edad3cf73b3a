"""Implements `ui enable`, `disable` and `status`, which manage the HTTP route that publishes Fairway's web UI.

A `*_LEVEL` is a feature level: the cluster reaches it once all hosts run a version that has those features.
"""

from __future__ import annotations

import argparse
from typing import Any

from cli.connection import connect
from cli.feature_level import require_level
from cli.printing import output
from connection.cluster import Cluster
from connection.failure import EXIT_OK
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.http_pb2 import ListRoutesRequest
from proto.nodes_pb2 import WebPage
from proto.rules.levels import MONITORING_LEVEL
from proto.web_page_pb2 import SetWebPageRequest
from spec.http.routes import CLUSTER_ISSUER
from spec.http.service import WEB_PAGE_CONDITION


def enable(options: argparse.Namespace) -> int:
    """Enables the route. Omitted options keep their values, so changing the host name keeps --allow-from."""
    cluster = connect(options, all_tenants=True)
    operation = "enable the web page"
    require_level(cluster, operation, MONITORING_LEVEL, "web pages behind a route")
    old_page = cluster.read(operation).GetCluster(control.GetClusterRequest()).cluster.web_page
    allow_from = [] if options.allow_from == ["all"] else options.allow_from or old_page.allow_from
    page = WebPage(host=options.hostname, issuer=options.tls or old_page.issuer, allow_from=allow_from)
    cluster.ask(operation, repeatable=True).SetWebPage(SetWebPageRequest(page=page))
    state = _state(cluster, operation)
    if options.output == "json":
        output.print_json(state)
        return EXIT_OK
    print(f"The web page is at {state['url']}. Point that name at any of your hosts.")
    if state["tls"] == CLUSTER_ISSUER:
        print("Browsers must trust the CA that `fairway route ca` prints. For a public name, use --tls letsencrypt.")
    return EXIT_OK


def disable(options: argparse.Namespace) -> int:
    cluster = connect(options, all_tenants=True)
    operation = "disable the web page"
    cluster.ask(operation, repeatable=True).SetWebPage(SetWebPageRequest())
    return _show(options, _state(cluster, operation))


def status(options: argparse.Namespace) -> int:
    return _show(options, _state(connect(options, all_tenants=True), "show the web page's state"))


def _show(options: argparse.Namespace, state: dict[str, Any]) -> int:
    if options.output == "json":
        output.print_json(state)
    elif not state["enabled"]:
        print("The web page has no route. `fairway ui` serves it on this machine.")
    else:
        print(f"URL:          {state['url']}")
        print(f"Certificate:  {state['tls']}")
        print(f"Allowed from: {', '.join(state['allow_from']) or 'all addresses'}")
        print(f"Served by:    {', '.join(state['voters']) or 'no voter'}")
        for problem in state["problems"]:
            print(f"Problem:      {problem}")
    return EXIT_OK


def _state(cluster: Cluster, operation: str) -> dict[str, Any]:
    page = cluster.read(operation).GetCluster(control.GetClusterRequest()).cluster.web_page
    voters = []
    problems = []
    if page.host:
        routes = cluster.read(operation).ListRoutes(ListRoutesRequest()).routes
        problems += [view.problem for view in routes if view.host == page.host and view.problem]
        for node in (view.node for view in cluster.read(operation).ListNodes(control.ListNodesRequest()).nodes):
            node_problems = [
                f"{node.meta.name}: {condition.message}"
                for condition in node.conditions
                if condition.kind == WEB_PAGE_CONDITION
            ]
            if node.role == objects.NODE_ROLE_VOTER and node.state != objects.NODE_STATE_DOWN:
                voters += [] if node_problems else [node.meta.name]
                problems += node_problems
    return {
        "enabled": bool(page.host),
        "url": page.host and f"https://{page.host}/",
        "tls": page.issuer,
        "allow_from": list(page.allow_from),
        "voters": sorted(voters),
        "problems": problems,
    }
