"""Real requests to imported routes: the cases of gateway_cases.py, all in one deploy, and labels."""

from __future__ import annotations

import json
import math
import time
from collections import Counter

import pytest

from tests.ingress.authorities import TRUST_OWN, own_pem
from tests.ingress.edge import service
from tests.ingress.gateway_cases import AFTER_A_CHANGE, ASKS, OBJECTS, SLOW
from tests.ingress.gateway_objects import file_of, host_of

pytestmark = pytest.mark.lab

REQUESTS = 200
SECURE = [host_of(name) for name, objects in OBJECTS.items() if "certificateRefs" in json.dumps(objects)]
LABELS = {
    "traefik.http.routers.open.rule": "Host(`b.test`)",
    "traefik.http.routers.admin.rule": "Host(`b.test`) && PathPrefix(`/admin`)",
    "traefik.http.routers.admin.middlewares": "login",
    "traefik.http.middlewares.login.forwardauth.address": "http://a:8000/verify",
    "caddy": "http://caddy.test",
    "caddy.handle_path": "/api/*",
    "caddy.handle_path.reverse_proxy": "{{upstreams 8000}}",
}


def deploy(edge, cases, secrets):
    (edge.folder / "routes.yaml").write_text(file_of(cases))
    services = {
        "a": service("a", from_gateway="routes.yaml"),
        "b": service("b", from_labels=True) | {"labels": LABELS},
        "c": service("c", routes=["c.test"]),
        "rpc": service("rpc", protocol="h2c"),
    }
    edge.deploy("gateway", services, secrets=secrets)
    for each in SECURE:
        edge.wait_for_tls(each, TRUST_OWN)


@pytest.fixture(scope="module", autouse=True)
def secrets(edge):
    made = {each: own_pem(each) for each in SECURE}
    deploy(edge, OBJECTS, made)
    yield made
    edge.cluster.let_go("gateway")


def is_about(count, share, total=REQUESTS):
    """Within five standard deviations."""
    return abs(count - total * share) <= 5 * math.sqrt(total * share * (1 - share))


@pytest.mark.parametrize("case", ASKS)
def test_requests_get_their_answers(edge, case):
    for each in ASKS[case]:
        each.check(edge, case)


@pytest.mark.parametrize("case", ["HTTPRouteWeight", "HTTPRouteRequestHeaderModifierBackendWeights"])
def test_weights(edge, case):
    replies = [edge.get(f"http://{host_of(case)}/") for _ in range(REQUESTS)]
    counts = Counter(each["name"] for each in replies)
    assert counts.keys() == {"a", "b"} and is_about(counts["a"], 0.8)
    assert "Header" not in case or all(each["headers"]["mark"] == each["name"] for each in replies)


@pytest.mark.parametrize(
    ("case", "total", "shares"),
    [
        ("HTTPRouteRequestMirror", 3, {"b": 1, "c": 0}),
        ("HTTPRouteRequestMultipleMirrors", 3, {"b": 1, "c": 1}),
        ("HTTPRouteRequestPercentageMirror", REQUESTS, {"b": 0.25, "c": 0.75}),
    ],
)
def test_mirrors(edge, case, total, shares):
    def copies(name):
        return edge.get(f"http://{name}.test/", headers={"X-Counted": case})["count"]

    assert {edge.get(f"http://{host_of(case)}/", headers={"X-Count": case})["name"] for _ in range(total)} == {"a"}
    edge.until(lambda: all(is_about(copies(name), share, total) for name, share in shares.items()), "mirrored")


def test_each_try_has_the_backend_timeout(edge):
    began = time.monotonic()
    assert edge.get(f"http://{host_of('HTTPRouteRetryWithBackendTimeout')}/", headers=SLOW).status == 504
    assert time.monotonic() - began > 0.25


def test_h2c(edge):
    """The gRPC server speaks nothing else."""
    (request := edge.folder / "empty-message").write_bytes(bytes(5))
    url = f"http://{host_of('HTTPRouteBackendProtocolH2C')}/grpc.health.v1.Health/Check"
    headers = ["-HContent-Type: application/grpc", "-HTE: trailers"]
    assert edge.curl("--http2-prior-knowledge", *headers, "--data-binary", f"@{request}", url) == "\0\0\0\0\2\x08\x01"


def test_websocket(edge):
    with edge.websocket(host_of("HTTPRouteBackendProtocolWebSocket"), trust=TRUST_OWN) as socket:
        socket.send("hello")
        assert socket.recv(30) == "hello"


def test_attached_routes_are_listed(edge):
    assert edge.cluster.fairway("route", "ls").stdout.count(host_of("GatewayWithAttachedRoutes")) == 2


def test_labels_route_and_guard(edge):
    assert [edge.get(f"http://b.test{each}").status for each in ("/", "/admin", "/admin.php")] == [200, 302, 302]
    assert edge.get("http://b.test/admin", headers={"Cookie": "session=good"})["name"] == "b"
    assert edge.get("http://caddy.test/api/x")["path"] == "/x"


def test_a_changed_file_takes_effect(edge, secrets):
    """The last test: it leaves two cases changed."""
    deploy(edge, OBJECTS | {case: objects for case, (objects, *_) in AFTER_A_CHANGE.items()}, secrets)
    for case, (_, *asks) in AFTER_A_CHANGE.items():
        for each in asks:
            each.check(edge, case)
