"""Which route a request takes, what is changed on its way, and who is let in."""

from __future__ import annotations

import base64
import gzip
import hmac
import json
import re
import time

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorSet

from tests.ingress.edge import HOSTS, service
from tests.metrics.programs import promtool

pytestmark = pytest.mark.lab


def named(name, **route):
    return {"name": name, "request_headers": {"set": {"X-Route": name}}, **route}


def test_the_proxy_and_route_test_choose_the_same_route(edge):
    edge.serve(
        named("root"),
        named("api", path="/api/"),
        named("exact", exact_path="/api/x"),
        named("pattern", path_pattern="/api/[0-9]+"),
        named("post", path="/api", methods="post"),
        named("header", path="/api", headers={"X-Version": "2"}),
        named("query", path="/api", query={"v": "2"}),
        named("wild", hosts="*.site.test", path="/only"),
    )
    for url, method, headers, wanted in [
        ("http://SITE.test:80/apis", "GET", {}, "root"),
        ("http://site.test/api", "GET", {}, "api"),
        ("http://site.test/a/..//api/y", "GET", {}, "api"),
        ("http://site.test/%61pi/y", "GET", {}, "api"),
        ("http://site.test/api/x?q", "POST", {}, "exact"),
        ("http://site.test/api/12", "GET", {}, "pattern"),
        ("http://site.test/api/12a", "POST", {"x-version": "2"}, "post"),
        ("http://site.test/api?v=2", "GET", {"x-version": "2"}, "header"),
        ("http://site.test/api?v=2", "GET", {}, "query"),
        ("http://a.b.site.test/only", "GET", {}, "wild"),
        ("http://a.site.test/", "GET", {}, None),
        ("http://unknown.test/", "GET", {}, None),
    ]:
        for host in HOSTS:
            reply = edge.get(url, method=method, headers=headers, via=host)
            assert (reply["headers"]["x-route"] if reply.status != 404 else None) == wanted, url
        options = [f"--header={name}:{value}" for name, value in headers.items()]
        told = edge.cluster.json("route", "test", url, "-X", method, *options, codes=(0 if wanted else 6,))["route"]
        assert (told and told["route"]["name"]) == wanted, url
    said = edge.cluster.fairway("route", "test", "site.test/api").stdout
    assert "site/web/post: the method is not POST" in said
    assert all(f"{each}:8000" in said for each in edge.cluster.serving("site/web"))
    assert "web (3 ready)" in edge.cluster.fairway("route", "ls").stdout


def test_urls_and_headers_are_changed_without_new_tasks(edge):
    edge.serve({})
    tasks = {each["meta"]["id"] for each in edge.cluster.tasks("site")}
    edge.serve(
        {"path": "/strip", "rewrite": {"prefix": "/", "host": "inner.test"}},
        {"path": "/v1", "rewrite": {"prefix": "/v2/"}},
        {"path": "/old", "redirect": {"host": "new.test", "scheme": "https", "prefix": "/new", "status": 301}},
        {
            "request_headers": {"set": {"A": "100% %REQ(b)%"}, "add": {"B": "2"}, "remove": ["C"]},
            "response_headers": {"set": {"D": "4"}, "remove": "X-Own"},
        },
    )
    assert {each["meta"]["id"] for each in edge.cluster.tasks("site")} == tasks
    paths = [edge.get(each)["path"] for each in ("/strip", "/strip/a?b", "/v1", "/v1/a", "/a%2Fb")]
    assert paths == ["/", "/a?b", "/v2", "/v2/a", "/a%2Fb"]
    assert edge.get("/strip")["headers"].items() >= {"host": "inner.test", "x-forwarded-host": "site.test"}.items()
    moved = edge.get("/old/a?b")
    assert (moved.status, moved.headers["location"]) == (301, "https://new.test/new/a?b")
    forged = dict.fromkeys(["X-Forwarded-For", "X-Real-IP", "X-Forwarded-Host", "Forwarded", "X_Real_IP"], "192.0.2.1")
    reply = edge.get("/", headers={"A": "1", "B": "1", "C": "1", "X-Forwarded-Proto": "https", **forged})
    got = reply["headers"]
    assert (got["a"], got["b"], got.get("c")) == ("100% %REQ(b)%", "1,2", None)
    assert (got["x-forwarded-for"], got["x-forwarded-proto"]) == (edge.lab.address("client"), "http")
    assert "192.0.2.1" not in str(got)
    assert (reply.headers["d"], reply.headers["x-own"]) == ("4", None)


def test_pages_compression_and_sizes(edge):
    page = "<p>100% später</p>"
    edge.serve(
        {"compress": True, "max_body_size": "1k", "error_pages": [{"statuses": [500, 504], "page": "page"}]},
        {"path": "/slow", "timeout": "100ms", "error_pages": [{"statuses": 504, "page": "page"}]},
        {"path": "/closed", "respond": {"status": 503, "page": "page"}},
        {"path": "/upload"},
        configs={"page": page.encode("utf-16")},
    )
    for path, headers, status in [("/closed", {}, 503), ("/", {"X-Status": 500}, 500), ("/slow", {"X-Sleep": 20}, 504)]:
        reply = edge.get(path, headers=headers)
        assert (reply.status, reply.body.decode()) == (status, page)
        assert reply.headers.get_all("content-type") == ["text/html; charset=utf-8"]
    assert edge.get("/", headers={"X-Status": 404})["name"] == "web"
    assert b"x" * 5000 in gzip.decompress(edge.get("/", headers={"Accept-Encoding": "gzip", "X-Size": 5000}).body)
    assert edge.get("/", headers={"Accept-Encoding": "br"}).headers["content-encoding"] == "br"
    assert [edge.get("/", method="POST", body=b"x" * size).status for size in (1024, 1025)] == [200, 413]
    assert edge.get("/", method="POST", body=iter([b"x" * 800] * 2)).status == 413
    assert edge.get("/upload", method="POST", body=b"x" * 5_000_000)["body_bytes"] == 5_000_000
    assert edge.get("/", headers={"Large": "x" * 62_000}).status == 431


def b64(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def bearer(key, **claims):
    signed = ".".join(
        b64(json.dumps(each).encode()) for each in ({"alg": "HS256"}, {"iss": "us", "aud": "site", **claims})
    )
    return {"Authorization": f"Bearer {signed}.{b64(hmac.digest(key, signed.encode(), 'sha256'))}"}


def test_only_those_who_are_known_get_in(edge):
    key = b"k" * 32
    edge.serve(
        {},
        {"path": "/basic", "auth": {"basic": "users"}},
        {
            "path": "/jwt",
            "auth": {"jwt": {"keys": "keys", "issuer": "us", "audiences": "site", "claims": {"X-User": "sub"}}},
        },
        {
            "path": "/sso",
            "auth": {"external": {"service": "other", "path": "/verify", "headers": ["X-User", "X-Role"]}},
        },
        {"path": "/down", "auth": {"external": {"service": "other", "port": 9}}},
        {"path": "/near", "allow_from": edge.lab.address("client")},
        {"path": "/far", "allow_from": "192.0.2.0/24"},
        secrets={"users": "\ufeffanna:sesame\r\n", "keys": json.dumps({"keys": [{"kty": "oct", "k": b64(key)}]})},
    )
    assert [edge.get(each).status for each in ("/basic", "/jwt", "/sso", "/down", "/near")] == [401, 401, 302, 503, 200]
    assert edge.get("/far", headers={"X-Forwarded-For": "192.0.2.1"}).status == 403
    for path in ("//basic", "/a/../basic", "/%62asic", "/a/%2e%2e/basic", "/basic%2Fa", "/basic;a", "/a/..;/basic"):
        assert edge.get(path).status in (400, 401), path
    assert json.loads(edge.curl("-u", "anna:sesame", "site.test/basic"))["headers"]["x-forwarded-user"] == "anna"
    vouched = {"x-forwarded-user", "x-user", "x-role", "x_user"}
    for path, login in (("/", {}), ("/near", {}), ("/jwt", bearer(key))):
        assert not vouched & set(edge.get(path, headers=login | dict.fromkeys(vouched, "root"))["headers"]), path
    assert edge.curl("-u", "anna:wrong", "-w", "%{http_code}", "site.test/basic").endswith("401")
    assert edge.get("/jwt", headers=bearer(key, sub="bo") | {"X-User": "root"})["headers"]["x-user"] == "bo"
    for wrong in (
        bearer(b"x" * 32),
        bearer(key, iss="them"),
        bearer(key, aud="x"),
        bearer(key, exp=int(time.time()) - 999),
    ):
        assert edge.get("/jwt", headers=wrong).status in (401, 403)
    forged = {"X-Role": "root", "X-Forwarded-Uri": "/public"}
    reply = edge.get("/sso/a?b", method="POST", body=b"abc", headers={"Cookie": "session=good", **forged})
    assert (reply["headers"]["x-user"], reply["headers"].get("x-role"), reply["body_bytes"]) == (
        "anna /sso/a?b",
        None,
        3,
    )


def test_preflights_are_answered_before_authentication(edge):
    cors = {"origins": "https://*.app.test", "methods": ["PUT"], "credentials": True, "max_age": "1m"}
    edge.serve({"cors": cors, "auth": {"basic": "users"}}, secrets={"users": "a:b"})
    for origin, allowed in [("https://a.app.test", True), ("https://a.app.test.evil.test", False)]:
        told = edge.get("/", method="OPTIONS", headers={"Origin": origin, "Access-Control-Request-Method": "PUT"})
        answers = [told.headers[f"access-control-{each}"] for each in ("allow-origin", "allow-methods", "max-age")]
        assert answers == [origin, "PUT", "60"] if allowed else answers[0] is None


def test_what_would_break_other_routes_is_refused(edge):
    edge.serve({})

    def refusal(web, **files):
        done = edge.cluster.deploy(edge.compose("second", {"web": web}, **files), ok=False)
        assert done.returncode
        return done.stderr

    assert "as a route of site/web" in refusal(service("x", routes=["site.test"]))
    assert "which the routes of app" in refusal({"image": "busybox:1", "ports": ["443:8000"]})
    method = {"name": "Get", "input_type": ".Unknown", "output_type": ".Unknown"}  # only Envoy looks them up
    described = FileDescriptorSet(file=[{"name": "a", "package": "a", "service": [{"name": "B", "method": [method]}]}])
    odd = {"name": "odd", "hosts": "b.test", "transcode": {"descriptors": "api", "services": "a.B"}}
    web = service("x", protocol="grpc", routes=["a.test", odd, "c.test"])
    assert "route second/web/odd: " in refusal(web, configs={"api": described.SerializeToString()})
    assert edge.get("/").status == 200


def test_refusals_and_redirects_are_counted(edge):
    moved = {"name": "moved", "path": "/old", "redirect": {"path": "/new"}}
    edge.serve({"name": "passed"}, moved, {"name": "gone", "path": "/gone", "respond": {"status": 410}})
    assert [edge.get(path, via="host-1").status for path in ("/old", "/old", "/gone")] == [302, 302, 410]
    assert edge.get("/", via="host-1", headers={"X-Status": 403}).status == 403

    def counted():
        own = r'_proxy_responses_total\{service="site/web",route="(moved|gone|passed)",code="([34]..)"\} (.+)'
        return re.findall(own, edge.cluster.fairway("metrics").stdout)

    edge.until(lambda: counted() == [("gone", "410", "1"), ("moved", "302", "2")], "the proxy's answers are counted")


def test_requests_show_in_log_stats_metrics_and_doctor(edge):
    edge.serve({"name": "logged", "access_log": True}, {"name": "quiet", "path": "/quiet"})
    for host in HOSTS:
        edge.get("/quiet", via=host)
        edge.get(f"/{host}?token=secret", via=host)

    def logged():
        return [
            json.loads(line) for line in edge.cluster.fairway("route", "logs", "site/web", "-n3").stdout.splitlines()
        ]

    edge.until(lambda: [each["path"] for each in logged()] == [f"/{host}" for host in HOSTS], "the log has all three")
    assert (
        logged()[0].items() >= {"route": "site/web/logged", "status": 200, "client": edge.lab.address("client")}.items()
    )
    edge.at_once(40, "/quiet", headers={"X-Status": 500})

    def counted():
        flow = next(each for each in edge.cluster.json("stats", "--http", "site") if each["route"] == "quiet")
        return flow["errors_per_second"] > 0.9 * flow["requests_per_second"] and flow["within_ms"]["30000"] >= 40

    edge.until(counted, "errors and latency are counted")
    assert "quiet" in edge.cluster.fairway("stats", "--http").stdout
    line = 'fairway_http_requests_total{service="site/web",route="quiet",caller="ingress",status="5xx"}'
    metrics = edge.cluster.fairway("metrics").stdout
    assert line in metrics
    assert re.search(r'_seconds_sum\{service="site/web",route="quiet",caller="ingress"\} (?!0\n)', metrics)
    promtool("check", "metrics", text=metrics)
    edge.until(lambda: "failing routes" in edge.cluster.fairway("doctor", ok=False).stdout, "the doctor knows")
