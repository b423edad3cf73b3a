"""`fairway route test` beside TCP routes, and a cluster that would ignore them."""

from __future__ import annotations

import json

import pytest

from proto import control_pb2, objects_pb2
from proto import http_pb2 as http

TASKS = [http.BackendView(service="web", weight=1, addresses=["10.0.0.1:80"])]
THROUGH = {"route": http.Route(tcp={"tls": http.TcpRoute.TLS_PASSTHROUGH}), "tls": "passthrough"}
ROUTES = [
    http.RouteView(name="db/web/any", host="*.test", backends=TASKS, **THROUGH),
    http.RouteView(name="db/web/tcp", host="both.test", backends=TASKS, **THROUGH),
    http.RouteView(name="shop/web/plain", host="both.test", backends=TASKS),
    http.RouteView(name="shop/web/other", host="other.test", backends=TASKS),
    http.RouteView(name="shop/web/secure", host="secure.test", backends=TASKS, tls="cluster"),
]


@pytest.mark.parametrize(
    ("url", "route", "outcome"),
    [
        ("https://a.test", "db/web/any", "TCP to web (1 ready)"),
        ("http://a.test", "db/web/any", "redirect 308 to HTTPS"),
        ("https://both.test", "db/web/tcp", "TCP to web (1 ready)"),
        ("http://both.test", "shop/web/plain", "web (1 ready)"),
        ("https://secure.test", "shop/web/secure", "web (1 ready)"),
        ("https://other.test", None, "no connection: no route has tls for this host name"),
    ],
)
def test_which_route_takes_a_url(server, fairway, url, route, outcome):
    server.on("ListRoutes", http.ListRoutesReply(routes=ROUTES))
    told = json.loads(fairway("route", "test", url, "-o", "json").out)
    assert (told["route"] and told["route"]["name"], told["outcome"]) == (route, outcome)


def test_a_cluster_that_would_ignore_a_key_is_not_sent_it(server, fairway, tmp_path):
    server.on("GetCluster", control_pb2.GetClusterReply(cluster=objects_pb2.Cluster(feature_level=6)))
    web = {"image": "web", "x-fairway": {"http": {"port": 80, "routes": [{"hosts": "a.test", "tcp": "passthrough"}]}}}
    (tmp_path / "compose.yaml").write_text(json.dumps({"name": "shop", "services": {"web": web}}))
    ended = fairway("deploy", str(tmp_path / "compose.yaml"))
    assert "need feature level 7" in ended.err and not server.asked("DeployApp")
