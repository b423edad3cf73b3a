"""Forward auth as oauth2-proxy, Authelia and Authentik expect it, on a real Envoy."""

from __future__ import annotations

import http.server

import pytest

pytestmark = pytest.mark.root
COOKIES = ["session_0=a; Path=/; Expires=Wed, 21 Oct 2099 07:28:00 GMT", "session_1=b; HttpOnly"]
PAGE = b"<p>Please log in</p>" * 2_000


class Login(http.server.BaseHTTPRequestHandler):
    """Answers with the status in the header X-Verdict."""

    protocol_version = "HTTP/1.1"

    def do_GET(self):
        self.server.asked = self
        status = int(self.headers["x-verdict"])
        body = b"" if status == 204 else PAGE
        self.send_response(status)
        for name, value in (
            *(("Set-Cookie", each) for each in COOKIES),
            ("Location", "https://login.test/?rd=%2Fa"),
            ("WWW-Authenticate", "Bearer"),
            ("Remote-User", "ann"),
            ("Remote-Groups", "dev"),
            ("Remote-Groups", "ops"),
            ("X-Private", "no"),
            ("Content-Length", len(body)),
        ):
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else body)

    do_POST = do_HEAD = do_GET

    def log_message(self, *_):
        pass


@pytest.fixture
def login(lone):
    with lone.backend(Login, port=9000) as server:
        yield server


def serve(lone, **keys):
    external = {"service": "web", "port": 9000, "path": "/verify", "headers": ["Remote-User", "Remote-Groups"]}
    lone.serve({"auth": {"external": external | keys}}, {"path": "/open"})


def test_any_2xx_allows_and_passes_on_headers_and_cookies(lone, login):
    serve(lone)
    for status in (200, 201, 202, 204, 299):
        reply = lone.get("/a", headers={"X-Verdict": status, "Remote-User": "root", "Remote-Groups": "admins"})
        assert reply.status == 200, status
        assert reply["headers"]["remote-user"] == "ann" and "x-private" not in reply["headers"]
        assert reply["headers"]["remote-groups"].replace(" ", "") == "dev,ops"
        assert reply.headers.get_all("set-cookie") == COOKIES and "location" not in reply.headers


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
