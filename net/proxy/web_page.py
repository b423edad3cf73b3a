"""Describes Fairway's web UI to the proxies as a service (`Frontend`) with one route and the voters as tasks. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from net.model import WEB_PAGE_PORT
from proto import objects_pb2 as objects
from proto.http_pb2 import Http, Route, RouteTls
from spec.app import DEFAULT_TENANT
from spec.http.routes import CLUSTER_ISSUER, DAY_MS
from spec.http.service import WEB_PAGE_APP

WEB_PAGE = "web-page"  # used in place of a service id
HSTS_S = 30 * 86_400


def page_frontends(cluster: objects.Cluster | None) -> list[objects.Frontend]:
    """Returns the web page's frontend in a list, which is empty if the page has no host name."""
    if cluster is None or not cluster.web_page.host:
        return []
    page = cluster.web_page
    route = Route(hosts=[page.host], tls=RouteTls(issuer=page.issuer), allow_from=page.allow_from)
    route.idle_timeout_ms = DAY_MS  # a live log may send nothing for a long time
    route.access_log = True
    # Omit HSTS with the cluster's own CA: a browser that lacks it would not let the user accept the certificate.
    if page.issuer != CLUSTER_ISSUER:
        route.response_headers.set["strict-transport-security"] = f"max-age={HSTS_S}"
    # The cookie is sticky because a login session exists on only one voter.
    http = Http(port=WEB_PAGE_PORT, routes=[route], sticky_cookie="fairway-voter")
    # A voter that has lost power stays an endpoint, so a request on an open connection to it would never be answered.
    http.connection_requests_max = 1
    return [objects.Frontend(service_id=WEB_PAGE, tenant=DEFAULT_TENANT, app=WEB_PAGE_APP, service="ui", http=http)]


def page_endpoints(nodes: Iterable[objects.Node]) -> list[objects.Endpoint]:
    """Returns an endpoint for each voter. Hosts do not know which are down, so the proxy retries on another."""
    return [
        objects.Endpoint(service_id=WEB_PAGE, node_id=node.meta.id, address=node.network.tunnel_address, ready=True)
        for node in sorted(nodes, key=lambda node: node.meta.id)
        if node.role == objects.NODE_ROLE_VOTER and node.network.tunnel_address
    ]
