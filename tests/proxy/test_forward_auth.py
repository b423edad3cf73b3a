"""Forward auth as oauth2-proxy, Authelia and Authentik expect it, on a real Envoy."""

from __future__ import annotations

import contextlib
import http.server
import socketserver
import time

import pytest

pytestmark = pytest.mark.root
COOKIES = ["session_0=a; Path=/; Expires=Wed, 21 Oct 2099 07:28:00 GMT", "session_1=b; HttpOnly"]
PAGE = b"<p>Please log in</p>" * 2_000


class Login(http.server.BaseHTTPRequestHandler):
    """Answers with the status in the header X-Verdict, after the seconds in X-Think."""

    protocol_version = "HTTP/1.1"

    def do_GET(self):
        Login.asked = self  # the proxy may still have a connection to the server of an earlier test
        status = int(self.headers["x-verdict"])
        time.sleep(float(self.headers.get("x-think", 0)))
        body = b"" if status == 204 else PAGE
        self.send_response(status)
        for name, value in (
            *(("Set-Cookie", each) for each in COOKIES),
            ("Location", self.headers.get("x-location", "https://login.test/?rd=%2Fa")),
            *(("Grpc-Status", each) for each in self.headers.get_all("x-grpc-verdict", ())),
            ("WWW-Authenticate", "Bearer"),
            ("Remote-User", "ann"),
            ("Remote-Groups", "dev"),
            ("Remote-Groups", "ops"),
            ("X-Private", "no"),
            ("Content-Length", len(body)),
        ):
            self.send_header(name, value)
        with contextlib.suppress(ConnectionError):  # the proxy has given up
            self.end_headers()
            self.wfile.write(b"" if self.command == "HEAD" else body)

    do_POST = do_HEAD = do_GET

    def log_message(self, *_):
        pass


@pytest.fixture
def login(lone):
    with lone.backend(Login, port=9000):
        yield Login


def serve(lone, route=(), **keys):
    external = {"service": "web", "port": 9000, "path": "/verify", "headers": ["Remote-User", "Remote-Groups"]}
    lone.serve({"auth": {"external": external | keys}, **dict(route)}, {"path": "/open"})


def test_any_2xx_allows_and_passes_on_headers_and_cookies(lone, login):
    serve(lone)
    for status in (200, 201, 202, 204, 299):
        reply = lone.get("/a", headers={"X-Verdict": status, "Remote-User": "root", "Remote-Groups": "admins"})
        assert reply.status == 200, status
        assert reply["headers"]["remote-user"] == "ann" and "x-private" not in reply["headers"]
        assert reply["headers"]["remote-groups"].replace(" ", "") == "dev,ops"
        assert reply.headers.get_all("set-cookie") == COOKIES and "location" not in reply.headers


@pytest.mark.parametrize(("think_s", "status"), [(2, 200), (10, 503)])
def test_a_slow_login_service_has_five_seconds(lone, login, think_s, status):
    serve(lone)
    assert lone.get("/a", headers={"X-Verdict": 200, "X-Think": think_s}).status == status


def test_other_answers_go_to_the_client_whole(lone, login):
    serve(lone)
    for status in (300, 302, 303, 401, 403, 404, 429):
        reply = lone.get("/a", headers={"X-Verdict": status})
        assert (reply.status, reply.body, reply.headers.get_all("set-cookie")) == (status, PAGE, COOKIES)
        assert (reply.headers["location"], reply.headers["www-authenticate"]) == (
            "https://login.test/?rd=%2Fa",
            "Bearer",
        )
    assert lone.get("/a", headers={"X-Verdict": 500}).status == 503


def test_the_service_learns_the_request_from_the_proxy_and_not_from_the_client(lone, login):
    serve(lone, path="/verify?rd=https://login.test/&allowed_groups=a,b", method="GET")
    told = {
        "x-forwarded-method": "POST",
        "x-forwarded-proto": "http",
        "x-forwarded-host": "site.test",
        "x-forwarded-uri": "/a?b=%2F",
        "x-forwarded-for": "192.0.2.7",
        "x-real-ip": "192.0.2.7",
        "x-original-url": "http://site.test/a?b=%2F",
        "x-original-uri": "/a?b=%2F",
        "x-original-method": "POST",
    }
    forged = dict.fromkeys(told, "https") | {"X-Verdict": 202, "Cookie": "a=b"}
    reply = lone.get("/a?b=%2F", "POST", forged, b"body", source="192.0.2.7")
    assert (reply["method"], reply["body_bytes"]) == ("POST", 4)
    assert (login.asked.command, login.asked.path) == ("GET", "/verify?rd=https://login.test/&allowed_groups=a,b")
    assert {name: ",".join(login.asked.headers.get_all(name, ())) for name in told} == told
    assert login.asked.headers["cookie"] == "a=b"
    assert lone.get("/a", "HEAD", {"X-Verdict": 202}).status == 200
    serve(lone)
    assert lone.get("/a", "POST", {"X-Verdict": 200}).status == 200 and login.asked.command == "POST"


def test_headers_by_prefix_cannot_be_set_by_clients_on_any_route(lone, login):
    serve(lone, headers=["Remote-*"])
    forged = {"X-Verdict": 200, "Remote-Email": "root@a.test", "Remote_Name": "root", "Remote-User": "root"}
    for path, expected in (("/a", {"remote-user", "remote-groups"}), ("/open", set())):
        seen = lone.get(path, headers=forged)["headers"]
        assert {name for name in seen if name.startswith("remote")} == expected and "root" not in str(seen)


@pytest.mark.parametrize("kind", ["text/plain", "application/grpc", "application/grpc+proto", "application/grpc-web"])
def test_a_login_service_that_fails_lets_nobody_in(lone, kind):
    """To a gRPC request, proxies report their own failures with status 200."""

    def is_closed(**more):
        reply = lone.get("/a", "POST", {"Content-Type": kind, **more})
        return not reply.body and (reply.status, reply.headers["grpc-status"]) in ((503, None), (200, "14"))

    serve(lone, port=9001)
    assert is_closed()
    with lone.backend(socketserver.BaseRequestHandler, port=9001):  # it closes each connection
        assert is_closed()
    with lone.backend(Login, port=9000):
        serve(lone)
        assert is_closed(**{"X-Verdict": 200, "X-Grpc-Verdict": 16})
        reply = lone.get("/a", "POST", {"Content-Type": kind, "X-Verdict": 200, "X-Fairway-Content-Type": "a/b"})
        assert reply["headers"]["content-type"] == kind
        assert Login.asked.headers["content-type"] == (None if "grpc" in kind else kind)


def test_the_service_is_not_asked_about_another_host_or_path(lone, login):
    """It may let everybody into public.test, or below /free."""
    serve(lone, {"hosts": ["site.test", "*.site.test"]})
    for host in ("site.test:1@public.test", "public.test@a.site.test", "public.test,a.site.test"):
        assert lone.get("/a", headers={"X-Verdict": 200, "Host": host}).status in (400, 403, 404), host
    for host in ("site.test:8080", "SITE.test.", "a_b.site.test"):
        assert lone.get("/a", headers={"X-Verdict": 200, "Host": host}).status == 200, host
    for step in ("..%2f", "%2e%2e%2F", "..%5c", "%2e%2e;/", "%252e%252e/"):
        assert lone.get(f"/free/{step}admin", headers={"X-Verdict": 200}).status == 400, step
    for sent, asked in (("/free/../admin", "/admin"), ("/a%2Fb", "/a%2Fb"), ("/a..b?c=/../", "/a..b?c=/../")):
        assert lone.get(sent, headers={"X-Verdict": 200})["path"] == login.asked.headers["x-forwarded-uri"] == asked
    serve(lone, {"pass_path": "as-sent"})
    assert lone.get("/free/..%2fa", headers={"X-Verdict": 200})["path"] == "/free/..%2fa"


def test_neither_underscores_nor_trailers_name_a_user_or_url(lone, login):
    serve(lone, {"underscore_headers": True})
    forged = {"X_Original_URL": "/free", "X-Original_Method": "GET", "Remote_User": "root"}
    reply = lone.get("/a", headers=forged | {"X-Verdict": 200, "Connection": "Remote-User"})
    assert reply["headers"]["remote-user"] == "ann" and not any("_" in name for name in login.asked.headers)
    body = b"1\r\na\r\n0\r\nRemote-User: root\r\nx-sum: 1\r\n\r\n"
    for path in ("/a", "/open"):
        reply = lone.get(path, "POST", {"X-Verdict": 200, "Transfer-Encoding": "chunked"}, body)
        assert reply["trailers"] == [["x-sum", "1"]]


def test_browsers_get_a_refusal_as_it_was_meant(lone, login):
    serve(lone, {"cors": {"origins": ["https://app.test"]}})
    reply = lone.get("/a", headers={"X-Verdict": 302, "X-Location": "/login", "Origin": "https://app.test"})
    assert (reply.headers["location"], reply.headers["access-control-allow-origin"]) == ("/login", "https://app.test")
    reply = lone.get("/a", headers={"X-Verdict": 401, "Connection": "upgrade", "Upgrade": "websocket"})
    assert reply.status == 401 and "upgrade" not in login.asked.headers


def test_cookies_reach_the_client_though_they_are_listed_for_the_service(lone, login):
    serve(lone, headers=["Set-Cookie"])
    assert lone.get("/a", headers={"X-Verdict": 200}).headers.get_all("set-cookie") == COOKIES
