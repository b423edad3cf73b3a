"""TCP routes and protocols of ports: what is refused, beside other apps and tenants, and how they are listed."""

from __future__ import annotations

import pytest

from cli.compose import project
from cli.compose.problems import ComposeRefused
from daemon.leader.orchestration.services.revisions import find_revision, plan_revert
from daemon.network.ingress.listing import list_routes
from daemon.network.ingress.route_names import RouteNames
from daemon.node.errors import Refused
from daemon.state.allocator import LeasePool
from spec.http.routes import match_text
from spec.levels import has_new_keys
from tests.daemon.access.tenants.shared_cluster import SharedCluster
from tests.daemon.cluster_model import ClusterModel
from tests.daemon.network.ingress.apps import app_with

RED = "red.example.com"
FILE = """\
name: shop
secrets: {s: {file: users}}
configs: {c: {file: users}}
services:
  web:
    image: web
    x-fairway:
      http:
        port: 80
        %s
"""
THROUGH = "hosts: a.test, tcp: passthrough"
REFUSED = {
    **{
        f"routes: [{{{THROUGH}, {key}: {value}}}]": f"{key}.* has no effect on a TCP route"
        for key, value in {
            "path": "/a",
            "auth": "{basic: s}",
            "rate_limit": 5,
            "protocol": "h2c",
            "respond": 200,
            "mirrors": "[web]",
            "backends": "[{service: web, request_headers: {remove: A}}]",
        }.items()
    },
    f"routes: [{{{THROUGH}, tls: cluster}}]": "no effect with passthrough",
    f"routes: [{{{THROUGH}, backend_tls: {{verify: false}}}}]": "no effect with passthrough",
    "routes: [{hosts: a.test, tcp: {tls: passthrough, alpn: h2}}]": "no effect with passthrough",
    "routes: [{hosts: a.test, tcp: terminate}]": "needs tls",
    "routes: [{hosts: a.test, tcp: true}]": "passthrough or terminate",
    "routes: [{hosts: a.test, tcp: }]": "has no value",
    "routes: [{tcp: passthrough}]": "needs hosts",
    "routes: [{hosts: 192.0.2.1, tcp: passthrough}]": "needs host names",
    f"routes: [{{{THROUGH}}}, {{{THROUGH}, port: 81}}]": "takes the same requests",
    f"routes: [{{{THROUGH}}}, {{hosts: a.test, tls: cluster}}]": "both a TCP route and",
    f"routes: [{{{THROUGH}}}, {{hosts: b.test, auth: {{basic: s}}}}]": "past the auth",
    f"routes: [{{{THROUGH}}}]\n        mesh: true": "only HTTP through the mesh",
    "routes: [{protocol: grpc}]\n        mesh: true": "through the mesh",
    "backend_tls: {verify: false}\n        mesh: true": "cannot be combined with mesh",
    "routes: [{protocol: https}]": "needs ca, server_name or verify: false",
    "routes: [{protocol: h2, backend_tls: {verify: true}}]": "needs ca, server_name or verify: false",
    "routes: [{backend_tls: {ca: c, verify: false}}]": "cannot be combined with ca",
    "routes: [{mirrors: [{service: web, backend_tls: {ca: c}}]}]": "not a list of certificates",
    "backend_tls: {ca: c}": "not a list of certificates",
    "routes: [{backends: [web], protocol: h2c}]": "cannot be combined with backends",
    "routes: [{protocol: http, grpc_web: true}]\n        protocol: grpc": "translates to gRPC",
}


@pytest.mark.parametrize("line", REFUSED)
def test_refused_with_file_and_line(tmp_path, line):
    (tmp_path / "users").write_text("anna:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=")
    with pytest.raises(ComposeRefused, match=f"compose.yaml:10: .*{REFUSED[line]}"):
        project.parse(FILE % line, "compose.yaml", tmp_path, {})


def through(hosts):
    return {"hosts": hosts, "tcp": "passthrough"}


def test_the_https_port_of_a_name_has_one_use_among_apps():
    model = ClusterModel()
    model.deploy(app_with(through("a.test"), {"hosts": "b.test", "tls": "cluster"}))
    for route, said in (
        (through("a.test"), "takes the same requests"),
        (through("b.test"), "both a TCP route and"),
        ({"hosts": "a.test", "tls": "cluster"}, "both a TCP route and"),
    ):
        with pytest.raises(Refused, match=said):
            model.deploy(app_with(route, name="second"))
    with pytest.raises(Refused, match="another tenant has routes"):
        model.deploy(app_with(through("*.test"), tenant="them"))
    ended = {"hosts": "c.test", "tcp": "terminate", "tls": "cluster"}
    model.deploy(app_with("a.test", ended, {"hosts": "*.test", "tls": "cluster"}, name="second"))
    listed = [
        (each.host, match_text(each.route), each.tls) for each in list_routes(model.store, RouteNames(model.store))
    ]
    assert listed == [
        ("*.test", "/", "cluster"),
        ("a.test", "TCP", "passthrough"),
        ("a.test", "/", ""),
        ("b.test", "/", "cluster"),
        ("c.test", "TCP", "cluster"),
    ]


def test_domains_and_grants_for_one_app_hold_for_tcp_routes():
    model = SharedCluster()
    for who, hosts, said in (("default", RED, "another tenant"), ("red", "blue.example.com", "not in a domain")):
        with pytest.raises(Refused, match=said):
            model.deploy_as(who, app_with(through(hosts)))
    had = ["a." + RED, through(f"b.{RED}")]
    model.deploy_as("red", app_with({"hosts": [f"a.{RED}", f"b.{RED}"], "path": "/admin"}, f"*.w.{RED}"))
    model.deploy_as("red", app_with(*had, name="blog"))
    model.deploy_as("red/blog", app_with(*had, name="blog"))
    for route in (through(f"a.{RED}"), through(f"x.w.{RED}"), {"hosts": f"b.{RED}", "path": "/x"}):
        with pytest.raises(Refused, match="another app serves"):
            model.deploy_as("red/blog", app_with(*had, route, name="blog"))


def test_a_rollback_brings_back_the_protocol_of_the_earlier_tasks():
    model = ClusterModel()
    for keys in ({}, {"port": 8443, "protocol": "h2", "backend_tls": {"verify": False}}):
        model.deploy(app_with("a.test", **keys))
        model.settle()
    service = model.service("web")
    back, _ = plan_revert(model.store, LeasePool(model.store), service, find_revision(service), 0, "")
    assert back.spec.http == app_with("a.test").services["web"].http


def test_new_keys_are_found_at_any_depth():
    def is_new(*routes, **keys):
        return has_new_keys(app_with(*routes, **keys).services["web"].http)

    assert not is_new({"hosts": "a.test", "headers": {"A": "b"}, "backends": ["web"]}, protocol="grpc", mesh=True)
    assert is_new(through("a.test"))
    assert is_new({"backends": [{"service": "web", "protocol": "http"}]})
    assert is_new(backend_tls={"verify": False})
