"""Bodies of unknown length keep their chunks, also for a server that answers in HTTP/1.0 and keeps the connection."""

from __future__ import annotations

import asyncio
import itertools
import queue
import socketserver

import aioquic.asyncio
import pytest
from aioquic.h3.connection import H3Connection
from aioquic.quic.configuration import QuicConfiguration

from tests.proxy.echo import read_chunks, read_fields
from tests.proxy.lone import PROXY, SECONDS_MAX
from tests.proxy.wire import Answer, exchange, over_http2, request

pytestmark = pytest.mark.root

PORTS = itertools.count(8100)
CHUNKED = request("PUT /", "Transfer-Encoding: chunked", body="1\r\na\r\n0\r\n\r\n")


@pytest.fixture
def port():
    """The proxy keeps its connections to the server of the test before."""
    return next(PORTS)


@pytest.fixture
def seen(lone, port):
    """Of each request to the old server: its method, its body and the proxy's port. It answers /busy with 503."""
    seen = queue.Queue()

    class Old(socketserver.StreamRequestHandler):
        def handle(self):
            while line := self.rfile.readline():
                headers = {name.lower(): value for name, value in read_fields(self.rfile)}
                body = self.rfile.read(int(headers.get("content-length", 0)))
                if "transfer-encoding" in headers:
                    body, _ = read_chunks(self.rfile), read_fields(self.rfile)
                seen.put((line.split()[0], body, self.client_address[1]))
                status = 503 if b"/busy" in line else 200
                self.wfile.write(b"HTTP/1.0 %d A\r\nConnection: keep-alive\r\nContent-Length: 0\r\n\r\n" % status)

    with lone.backend(Old, port):
        yield lambda count: [seen.get(timeout=SECONDS_MAX) for _ in range(count)]


def in_turn(connection, *requests: bytes) -> list[int]:
    """On one connection, so that one thread of the proxy has them all."""
    with connection, connection.makefile("rb") as stream:
        return [connection.sendall(each) or Answer(stream).status for each in requests]


@pytest.mark.parametrize("way", ["route", "backends", "second pass", "mesh", "route to the mesh"])
def test_only_a_streamed_body_gets_its_own_connection(lone, port, seen, way):
    routes = {
        "backends": [{"backends": [{"service": "web", "weight": 1}]}],
        "second pass": [{}, {"path": "/admin", "respond": 403}],
    }.get(way, [{}])
    web = {"port": port, "routes": routes, **({"mesh": True} if "mesh" in way else {})}
    lone.deploy({"web": web, "caller": {"mesh": True}})
    sent = [request("GET /"), CHUNKED, CHUNKED, request("POST /", "Content-Length: 1", body="b"), request("GET /")]
    if way == "second pass":
        sent = [each.replace(b" / ", b" /admin/.. ") for each in sent]
    assert in_turn(lone.call("caller", "web", port) if way == "mesh" else lone.connect(), *sent) == [200] * 5
    _, bodies, ports = zip(*seen(5), strict=True)
    assert bodies == (b"", b"a", b"a", b"b", b"")
    assert ports[0] == ports[3] == ports[4] and len(set(ports)) == 3


def test_a_mirror_gets_the_chunks(lone, port, seen):
    lone.deploy({"web": {"port": 8000, "routes": [{"mirrors": [{"service": "old"}]}]}, "old": {"port": port}})
    with lone.connect() as connection, connection.makefile("rb") as stream:
        for _ in range(5):
            connection.sendall(CHUNKED)
            assert Answer(stream)["body_bytes"] == 1
            assert seen(1)[0][:2] == (b"PUT", b"a")


def test_a_retry_gets_the_chunks(lone, port, seen):
    lone.serve({"retries": {"attempts": 2}}, port=port)
    assert exchange(lone.connect(), CHUNKED.replace(b" / ", b" /busy ")).status == 503
    assert [body for _, body, _ in seen(3)] == [b"a"] * 3


def test_a_client_cannot_claim_a_length(lone, port, seen):
    lone.serve({}, port=port)
    claimed = CHUNKED.replace(b"Host:", b"X-Fairway-Body: 110\r\nHost:")
    dropped = request("PUT /", "Connection: Content-Length", "Content-Length: 1", body="a")
    assert in_turn(lone.connect(), request("GET /"), claimed, dropped) == [200] * 3
    assert [body for _, body, _ in seen(3)] == [b"", b"a", b"a"]


def test_a_route_may_remove_the_length(lone, port, seen):
    lone.serve({"request_headers": {"remove": "Content-Length"}}, port=port)
    assert in_turn(lone.connect(), request("GET /"), request("PUT /", "Content-Length: 1", body="a")) == [200] * 2
    assert [body for _, body, _ in seen(2)] == [b"", b"a"]


def test_in_http2_even_a_get_may_stream_a_body(lone, port, seen):
    lone.serve({}, port=port)
    bodies = [b"", b"a"] * 8  # each thread of the proxy gets both kinds
    for body in sorted(bodies):
        assert over_http2(lone.connect(), b"/", body=body)[0] == 200
    arrived = seen(len(bodies))
    assert [body for _, body, _ in arrived] == sorted(bodies)
    assert len({own for _, body, own in arrived if not body}) < 8


def test_in_http3_a_get_shares_its_connection(lone, port, seen):
    lone.serve({"tls": "cluster"}, port=port)
    asked = [(b":method", b"GET"), (b":scheme", b"https"), (b":authority", b"site.test"), (b":path", b"/")]

    async def send(*bodies):
        settings = QuicConfiguration(alpn_protocols=["h3"], server_name="site.test", cafile=str(lone.ca))
        async with aioquic.asyncio.connect(PROXY, 443, configuration=settings) as client:
            http = H3Connection(client._quic)
            for body in bodies:
                answer, writer = await client.create_stream()
                http.send_headers(writer.get_extra_info("stream_id"), asked, end_stream=not body)
                if body:
                    http.send_data(writer.get_extra_info("stream_id"), body, end_stream=True)
                client.transmit()
                await answer.read()

    lone.inside(lambda: asyncio.run(asyncio.wait_for(send(b"", b"a", b""), SECONDS_MAX)))
    _, bodies, ports = zip(*seen(3), strict=True)
    assert bodies == (b"", b"a", b"") and ports[0] == ports[2]


def test_their_connections_use_up_no_ports(lone, port, seen):
    lone.serve({}, port=port)
    assert in_turn(lone.connect(), *[CHUNKED] * 20) == [200] * 20
    waiting = lone.run("ss", "-Htn", "state", "time-wait", "dport", str(port))
    assert not [own for _, _, own in seen(20) if f":{own} " in waiting]
