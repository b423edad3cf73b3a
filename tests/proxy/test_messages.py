"""Requests and answers arrive as they were sent, through a route and through the mesh."""

from __future__ import annotations

import contextlib
import json
import time

import pytest

from tests.proxy.echo import Echo, read_fields
from tests.proxy.wire import Answer, answering, exchange, over_http2, request

pytestmark = pytest.mark.root

OWN_PORT = 8001


@pytest.fixture(params=["route", "mesh"])
def way(request, lone):
    """Gives a function that connects to the service on a port."""

    def to(port=8000):
        if request.param == "route":
            lone.deploy({"web": {"port": port, "routes": ["site.test", {"path": "/"}]}})
            return lone.connect
        lone.deploy({"web": {"mesh": True}, "api": {"port": port, "mesh": True}})
        return lambda: lone.call("web", "api", port)

    return to


class Tunnel(Echo):
    """Switches to any protocol at /tunnel, and returns one line in it."""

    def answer(self, method, path, version):
        if path != "/tunnel":
            return super().answer(method, path, version)
        asked = {name.lower(): value for name, value in read_fields(self.rfile)}
        self.wfile.write(f"HTTP/1.1 101 OK\r\nUpgrade: {asked['upgrade']}\r\nConnection: Upgrade\r\n\r\n".encode())
        self.wfile.write(self.rfile.readline())
        return False


def test_any_method_and_header_case(way):
    connect = way()
    for method in ("LIST", "BAN", "QUERY", "M-SEARCH", "VERSION-CONTROL", "get"):
        seen = exchange(connect(), request(f"{method} /a//b/../%7e%2F;c?d=%zz|", "SOAPAction: x", "Content-Type: a/b"))
        assert (seen["method"], seen["path"]) == (method, "/a//b/../%7e%2F;c?d=%zz|")
        assert ["SOAPAction", "x"] in seen["fields"] and ("Content-Type", "application/json") in seen.fields
        assert seen.line == "HTTP/1.1 200 Echo"


def test_http_1_0_needs_no_host(way):
    assert exchange(way()(), b"GET /health HTTP/1.0\r\n\r\n")["path"] == "/health"


def test_only_their_size_limits_headers(way, lone):
    connect = way()
    assert len(exchange(connect(), request("GET /", *(f"H{each}: 1" for each in range(2000))))["fields"]) > 2000
    cookies = "".join(f"Set-Cookie: c{each}={'v' * 400}\r\n" for each in range(300))
    with lone.backend(answering(f"HTTP/1.1 200 OK\r\n{cookies}Content-Length: 0\r\n\r\n".encode()), OWN_PORT):
        assert len(exchange(way(OWN_PORT)(), request("GET /")).fields) > 300


def test_a_browser_sends_each_cookie_as_a_field(lone):
    lone.serve({})
    status, body = over_http2(lone.connect(), b"/", *(("cookie", f"c{each}=1") for each in range(180)))
    assert status == 200 and json.loads(body)["headers"]["cookie"].count("=") == 180


def test_trailers_pass_both_ways(way, lone):
    sent = request("POST /", "Transfer-Encoding: chunked", "Trailer: X-Sum", body="1\r\na\r\n0\r\nX-Sum: 1\r\n\r\n")
    assert [(name.lower(), value) for name, value in exchange(way()(), sent)["trailers"]] == [("x-sum", "1")]
    text = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\nx-sum: 2\r\n\r\n"
    with lone.backend(answering(text), OWN_PORT):
        assert exchange(way(OWN_PORT)(), request("GET /")).trailers == [("x-sum", "2")]


def test_the_service_decides_on_expect_and_may_send_hints(way, lone):
    with way()() as connection, connection.makefile("rb") as stream:
        connection.sendall(request("PUT /", "Expect: 100-continue", "Content-Length: 1"))
        assert Answer(stream).status == 100
        connection.sendall(b"a")
        assert Answer(stream)["headers"]["expect"] == "100-continue"
    text = b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"
    with lone.backend(answering(text), OWN_PORT):
        assert exchange(way(OWN_PORT)(), request("GET /")).headers["link"] == "</a>"


def test_any_upgrade_reaches_the_service(way, lone):
    connect = way(OWN_PORT)
    with lone.backend(Tunnel, OWN_PORT):
        for protocol in ("own-tunnel", "WebSocket", "SPDY/3.1", "a,b"):
            with connect() as connection, connection.makefile("rb") as stream:
                connection.sendall(request("POST /tunnel", "Connection: Upgrade", f"Upgrade: {protocol}"))
                assert Answer(stream).headers["upgrade"] == protocol
                connection.sendall(b"hello\n")
                assert stream.read() == b"hello\n"


def test_an_upgrade_to_more_http_is_ignored(way):
    """The proxy would not see the requests that follow."""
    connect = way()
    for offer in ("TLS/1.2", "h2c", "H2C", "other, h2c", "HTTP/2.0", "tls/1.3,h2"):
        seen = exchange(connect(), request("GET /", "Connection: Upgrade", f"Upgrade: {offer}"))
        assert seen["headers"].get("upgrade") == ("other" if "other" in offer else None)
    offer = ("Connection: Upgrade, HTTP2-Settings", "Upgrade: h2c", "HTTP2-Settings: AAMAAABk", "Content-Length: 1")
    assert exchange(connect(), request("POST /", *offer, body="a"))["body_bytes"] == 1


@pytest.mark.parametrize("protocol", ["websocket", "own-tunnel"])
def test_a_declined_upgrade_is_no_tunnel(lone, protocol):
    paths = []

    class Noting(Echo):
        def answer(self, method, path, version):
            paths.append(path)
            return super().answer(method, path, version)

    lone.serve({}, {"path": "/admin", "respond": 403}, port=OWN_PORT)
    offer = request("GET /", "Connection: Upgrade", f"Upgrade: {protocol}", "X-Sleep: 0.05")
    with lone.backend(Noting, OWN_PORT):
        for early in (request("GET /admin"), b""):
            with lone.connect() as connection, connection.makefile("rb") as stream:
                connection.sendall(offer + early)
                assert Answer(stream).status == 200
                with contextlib.suppress(ConnectionError):
                    connection.sendall(request("GET /admin"))
                    assert not stream.read()
    assert paths == ["/", "/"]


def test_an_upgrade_with_a_body_is_refused_at_once(way):
    sent = request("POST /", "Connection: Upgrade", "Upgrade: tcp", "Content-Length: 2", body="{}")
    assert exchange(way()(), sent).status == 400


def test_guards_hold_for_upgrades(lone):
    lone.serve({"allow_from": "192.0.2.0/24"})
    sent = request("GET /", "Connection: Upgrade", "Upgrade: own")
    assert [exchange(lone.connect(source=each), sent).status for each in ("192.0.2.1", "203.0.113.1")] == [200, 403]


def test_a_route_matches_the_protocol_that_was_asked_for(lone):
    lone.serve({}, {"headers": {"Upgrade": "websocket"}, "respond": 410})
    asked = [request("GET /", "Connection: Upgrade", f"Upgrade: {each}") for each in ("websocket", "other")]
    assert [exchange(lone.connect(), each).status for each in asked] == [410, 200]


def test_any_referer_passes_unless_the_route_removes_it(lone):
    own = [{"path": "/a", "underscore_headers": True}, {"path": "/b", "request_headers": {"remove": "Referer"}}]
    lone.serve({}, *own)
    seen = [lone.get(each, headers={"Referer": "app#a b"})["headers"] for each in ("/", "/a", "//a", "/b")]
    assert [each.get("referer") for each in seen] == ["app#a b"] * 3 + [None]
    assert not any("x-fairway-referer" in each for each in seen)


def test_the_mesh_adds_only_the_caller(lone):
    lone.deploy({"web": {"mesh": True}, "api": {"port": 8000, "mesh": True}})
    for more in ([], ["X-Forwarded-Proto: https", "X-Forwarded-For: 192.0.2.1", "Forwarded: for=a"]):
        sent = request("GET /", "api_key: 1", "X-Empty:", "X-Large: " + "a" * 200_000, *more).replace(b".test", b".:1")
        direct = exchange(lone.dial(lone.address("api"), 8000), sent)["fields"]
        assert [each for each in exchange(lone.call("web", "api"), sent)["fields"] if each not in direct] == [
            ["x-forwarded-client-cert", exchange(lone.call("web", "api"), sent)["headers"]["x-forwarded-client-cert"]]
        ]
        assert len(exchange(lone.call("web", "api"), sent)["fields"]) == len(direct) + 1


def test_a_reader_that_pauses_gets_the_end(lone):
    """The proxy has the end of the answer, and is to close the connection, while the client reads nothing."""
    lone.serve({})
    readers = []
    for size in range(2_000_000, 5_000_000, 200_000):  # one of them just exceeds the kernel's buffers
        connection = lone.connect()
        connection.sendall(request("GET /", "Connection: close", f"X-Size: {size}"))
        readers.append((connection, size))
    time.sleep(1.5)
    for connection, size in readers:
        assert len(exchange(connection, b"")["padding"]) == size


def test_an_answer_may_have_both_chunks_and_a_length(way, lone):
    text = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nContent-Length: 9\r\n\r\n2\r\nab\r\n0\r\n\r\n"
    with lone.backend(answering(text), OWN_PORT):
        assert exchange(way(OWN_PORT)(), request("GET /")).body == b"ab"


def test_credentials_for_a_proxy_and_the_headers_of_an_old_server_pass(way, lone):
    assert exchange(way()(), request("GET /", "Proxy-Authorization: a"))["headers"]["proxy-authorization"] == "a"
    with lone.backend(answering(b"HTTP/1.0 200 OK\r\nContent-type: image/svg+xml\r\n\r\na"), OWN_PORT):
        answer = exchange(way(OWN_PORT)(), request("GET /"))
    assert ("Content-type", "image/svg+xml") in answer.fields and answer.body == b"a"


def test_a_broken_answer_ends_the_connection(way, lone):
    with lone.backend(answering(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nabc"), OWN_PORT):
        answer = exchange(way(OWN_PORT)(), request("GET /"))
    assert answer.status == 503 or answer.body == b"abc"
