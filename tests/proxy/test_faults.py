"""What Envoy refuses of one route or service stays with it, and lets no request past its checks."""

from __future__ import annotations

import dataclasses
import socket
from http.client import HTTPException

import pytest

from daemon.network.ingress.sample_host import sample_services
from daemon.network.ingress.validation import first_problem
from net.proxy import proxy
from net.proxy.faults import ProxyPlanner
from net.proxy.proxy import NotAccepted, Proxy
from proto.http_pb2 import ProxySecret
from proto.objects_pb2 import ServiceSpec
from proto.process.fault_boundary import Inconclusive, Rejected
from tests.proxy.lone import PORT, lone_proxy

pytestmark = pytest.mark.root

TCP = {"hosts": "mqtt.test", "port": 8883, "tcp": {"tls": "passthrough"}, "allow_from": ["192.0.2.1"]}
ZONED = "fe80::1%wlan0"


def http_of(desired, name):
    return next(each.http for each in desired.services if each.service == name)


def apply_without_faults(lone, desired):
    planner = ProxyPlanner(lone.settings, lone.proxy.refusal)
    assert planner.find_faults(desired)
    lone.redirect(desired)
    lone.inside(lambda: lone.proxy.apply(planner.plan(desired)))
    return planner.faults


def test_a_tcp_route_with_a_zone_is_refused_by_validation(lone):
    http = http_of(lone.desired({"odd": {"routes": [TCP]}}), "odd")
    http.routes[0].allow_from[0] = ZONED
    problem = first_problem(sample_services("default", "odd", {"broker": ServiceSpec(http=http)}), {}, lone.settings)
    assert problem.message == f"route odd/broker/1: malformed IP address: {ZONED}"


def test_a_tcp_route_with_a_zone_does_not_stop_https(lone):
    secure = {"port": PORT, "routes": [{"hosts": "after.test", "tls": "cluster"}]}
    desired = lone.desired({"odd": {"routes": [TCP]}, "web": secure})
    http_of(desired, "odd").routes[0].allow_from[0] = ZONED
    assert apply_without_faults(lone, desired) == {"odd": f"route 1: Envoy refuses it: malformed IP address: {ZONED}"}
    assert lone.get("https://after.test/").status == 200


def test_a_route_that_is_left_out_falls_through_to_no_other(lone):
    login = {"external": {"service": "web", "headers": ["X-User"]}}
    routes = [{"path": "/admin", "auth": login, "allow_from": ["192.0.2.1"]}, {"path_pattern": "/api/v[12]/.*"}, {}]
    desired = lone.desired({"web": {"port": PORT, "routes": [{"hosts": "site.test", **each} for each in routes]}})
    http_of(desired, "web").routes[0].allow_from[0] = ZONED
    http_of(desired, "web").routes[1].path_pattern = "/api/v(?=1).*"
    assert apply_without_faults(lone, desired)["web"].startswith("route 1: ")
    assert [lone.get(each).status for each in ("/admin/users", "/api/v1/users", "/other")] == [503, 503, 200]
    assert b"forged" not in lone.get("/other", headers={"x-user": "forged"}).body


def test_a_member_whose_mesh_is_left_out_is_not_reached_and_its_callers_go_on(lone):
    member = {"port": PORT, "mesh": True}
    desired = lone.desired({"api": member, "odd": member, "web": {"mesh": True}})
    http_of(desired, "odd").mesh.calls.timeout_ms = -1000
    faults = apply_without_faults(lone, desired)
    assert list(faults) == ["odd"] and faults["odd"].startswith("mesh: Envoy refuses it: ")
    assert [lone.get("/", over=lone.call("web", each)).status for each in ("api", "odd")] == [200, 403]


@pytest.mark.release
def test_a_key_that_envoy_refuses_is_the_fault_of_its_certificate(lone):
    routes = [{"hosts": each, "tls": "cluster"} for each in ("good.test", "bad.test")]
    desired = lone.desired({"web": {"port": PORT, "routes": routes}})

    def secret(name):
        content = desired.secret(name)
        is_bad = (name.kind, name.id) == (ProxySecret.KIND_CERTIFICATE, "bad.test")
        return content.replace(b"CERTIFICATE-----\nMII", b"CERTIFICATE-----\nAAA") if is_bad else content

    assert list(apply_without_faults(lone, dataclasses.replace(desired, secret=secret))) == ["bad.test"]
    assert lone.get("https://good.test/").status == 200
    with pytest.raises((OSError, HTTPException)):
        lone.get("https://bad.test/")


def test_a_cluster_that_envoy_has_refused_does_not_stay_in_its_file(lone, monkeypatch):
    services = {name: {"port": PORT, "routes": [f"{name}.test"]} for name in ("odd", "web")}
    lone.deploy({"odd": services["odd"]})
    desired = lone.desired(services)
    http_of(desired, "odd").connection_idle_ms = -1000
    http_of(desired, "odd").routes[0].port = PORT + 1  # a cluster with a name of its own
    with monkeypatch.context() as patch, pytest.raises(NotAccepted):
        patch.setattr(proxy, "TAKEN_S_MAX", 0)
        lone.apply(desired)
    assert list(apply_without_faults(lone, desired)) == ["odd"]
    assert [lone.get(f"http://{each}.test/").status for each in ("odd", "web")] == [503, 200]


@pytest.mark.parametrize(
    ("settings", "error"),
    [
        ({"program": "/nowhere/envoy"}, Inconclusive),
        ({"program": "/bin/false"}, Rejected),
        ({"addresses": (ZONED,)}, Rejected),
    ],
)
def test_no_route_is_blamed_for_the_program_or_the_settings_of_the_host(lone, settings, error):
    settings = dataclasses.replace(lone.settings, **settings)
    planner = ProxyPlanner(settings, Proxy(settings).refusal)
    with pytest.raises(error):
        planner.find_faults(lone.desired({"web": {"port": PORT, "routes": ["site.test"]}}))
    assert not planner.faults


@pytest.mark.release
def test_no_route_is_blamed_for_a_port_that_is_in_use():
    with lone_proxy() as lone, lone.inside(lambda: socket.create_server(("0.0.0.0", 80))):
        desired = lone.desired({"web": {"port": PORT, "routes": ["site.test"]}})
        with pytest.raises(NotAccepted) as refused:
            lone.apply(desired)
        assert "port 80" in refused.value.message_if_valid and "port 80" not in str(refused.value)
        assert not ProxyPlanner(lone.settings, lone.proxy.refusal).find_faults(desired)
