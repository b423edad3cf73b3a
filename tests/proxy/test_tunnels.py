"""A transparent member of the mesh gets every byte as it was sent."""

from __future__ import annotations

import contextlib
import socket
import socketserver

import pytest

from tests.proxy.wire import answering, exchange, request

pytestmark = pytest.mark.root

OWN_PORT = 8001


class Repeater(socketserver.StreamRequestHandler):
    """Speaks first, and answers when the client has closed its half."""

    def handle(self):
        self.wfile.write(b"hello\n")
        self.wfile.write(self.rfile.read())


def services(port=OWN_PORT, **mesh):
    api = {"port": port, "mesh": {"transparent": True, "allow": ["web"], **mesh}, "routes": ["site.test"]}
    return {"web": {"mesh": True}, "other": {"port": 8000, "mesh": True}, "api": api}


def repeated(connection, sent):
    with connection, connection.makefile("rb") as stream:
        assert stream.readline() == b"hello\n"
        connection.sendall(sent)
        connection.shutdown(socket.SHUT_WR)
        return stream.read()


def test_any_bytes_pass_and_either_half_can_close(lone):
    lone.deploy(services())
    sent = "OPTIONS *?ä HTTP/0.9\n".encode() + bytes(range(256)) * 8000
    with lone.backend(Repeater, OWN_PORT):
        assert repeated(lone.call("web", "api", OWN_PORT), sent) == sent
        assert repeated(lone.dial(lone.address("api"), OWN_PORT, lone.address("web")), sent) == sent
        kept = lone.call("web", "api", OWN_PORT)
        assert kept.recv(1, socket.MSG_PEEK)
        lone.deploy(services(allow=["web", "new"]) | {"new": {"mesh": True}})
        assert repeated(kept, b"still here") == b"still here"


@pytest.mark.parametrize(
    ("path", "head", "otherwise"),
    [
        ("/?q=\xc3\xa4", "200 OK", 400),
        ("/", "204 None\r\nTransfer-Encoding: chunked", 502),
        ("/", "200 OK" + "\r\nTransfer-Encoding: chunked" * 2, 502),
    ],
)
def test_what_envoy_takes_for_malformed_passes_only_here(lone, path, head, otherwise):
    lone.deploy(services() | {"other": {"port": OWN_PORT, "mesh": True}})
    text = f"HTTP/1.1 {head}\r\n\r\n0\r\n\r\n".encode()
    with lone.backend(answering(text), OWN_PORT):
        assert exchange(lone.call("web", "other", OWN_PORT), request(f"GET {path}")).status == otherwise
        assert exchange(lone.call("web", "api", OWN_PORT), request(f"GET {path}")).status == int(head[:3])


def test_rules_and_routes_hold(lone):
    lone.deploy(services(8000))
    assert lone.get("/", over=lone.call("web", "api"))["headers"].keys() == {"host", "accept-encoding"}
    with lone.call("other", "api") as refused, contextlib.suppress(ConnectionError):
        refused.sendall(request("GET /"))
        assert not refused.recv(1)
    for each in (lone.get("/"), lone.get("/", over=lone.call("web", "other"))):
        assert "x-forwarded-client-cert" in each["headers"]
    for connection in (lone.connect(), lone.call("web", "other")):
        assert exchange(connection, request("CONNECT site.test:80")).status in (403, 404)


@pytest.mark.parametrize("keys", [{"timeout": "1s"}, {"allow": [{"from": "web", "paths": "/a"}]}])
def test_keys_for_requests_are_refused(lone, keys):
    with pytest.raises(AssertionError, match="cannot be combined with keys for requests"):
        lone.desired(services(**keys))
