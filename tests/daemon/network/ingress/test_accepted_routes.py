"""Envoy is asked only about routes that it has not accepted yet."""

from __future__ import annotations

from pathlib import Path

import pytest

from daemon.network.ingress import accepted_routes, validation
from net.proxy.model import ProxySettings
from proto import objects_pb2 as objects
from proto.http_pb2 import Http, Route

SETTINGS = ProxySettings(Path("/nowhere"), Path("/nowhere"), 65_534)
PAGE = objects.FileMount(name="page", file_id="page")
KEYS = {
    "page": {"respond": {"page": PAGE}},
    "login": {"external_auth": {"service": "web", "headers": ["X-User"]}},
    "underscores": {"underscore_headers": True},
}


@pytest.fixture
def asked(monkeypatch):
    """Deploys routes for these hosts, and gives the hosts that Envoy saw. It refuses the host `bad`."""
    seen = set()

    def refusal(desired, _settings):
        hosts = {host for each in desired.services for route in each.http.routes for host in route.hosts}
        seen.update(hosts)
        return "no" if "bad" in hosts else ""

    def deploy(*hosts, page=b"hello", tenant="default", **http):
        seen.clear()
        routes = [Route(hosts=[each], **KEYS.get(each, {})) for each in hosts]
        web = objects.Frontend(service="web", app="shop", tenant=tenant, http=Http(port=80, routes=routes, **http))
        problem = validation.first_problem([web], {"page": page}, SETTINGS)
        assert bool(problem) == ("bad" in hosts)
        return sorted(seen)

    monkeypatch.setattr(validation, "refusal", refusal)
    monkeypatch.setattr(validation, "_accepted", accepted_routes.AcceptedRoutes())
    return deploy


def test_only_new_routes_are_validated(asked):
    assert asked("a", "b") == ["a", "b"]
    assert asked("a", "b") == []
    assert asked("c", "a", "b") == ["c"]


def test_a_route_is_validated_again_with_another_file_service_or_tenant(asked):
    asked("a", "page")
    assert asked("a", "page", page=b"other") == ["page"]
    assert asked("a", sticky_cookie="id") == ["a"]
    assert asked("a", tenant="other") == ["a"]


def test_routes_that_shape_each_other_are_validated_together(asked):
    asked("a", "underscores")
    assert asked("a", "underscores", "login") == ["login", "underscores"]
    assert asked("b", "underscores", "login") == ["b"]


def test_a_refused_route_is_refused_again(asked):
    asked("a")
    assert asked("a", "bad") == asked("a", "bad") == ["bad"]


def test_the_oldest_routes_are_forgotten(asked, monkeypatch):
    monkeypatch.setattr(accepted_routes, "ROUTES_MAX", 3)  # the service's own settings count as one
    for each in "abc":
        asked(each)
    assert asked("a", "b", "c") == ["a"]
