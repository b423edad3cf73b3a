"""HTTP/2, HTTP/3, WebSocket, event streams and gRPC, over TLS with the cluster's CA."""

from __future__ import annotations

import asyncio
import json
import sys

import aioquic.asyncio
import pytest
from aioquic.h3.connection import H3Connection
from aioquic.h3.events import DataReceived
from aioquic.quic.configuration import QuicConfiguration
from google.protobuf.descriptor_pb2 import FileDescriptorSet
from grpc_health.v1 import health_pb2

from tests.ingress.edge import SECONDS_MAX

pytestmark = pytest.mark.lab

HEALTH = "grpc.health.v1.Health"
GRPC_CLIENT = """
import sys, grpc
from grpc_health.v1 import health_pb2, health_pb2_grpc
trust = grpc.ssl_channel_credentials(open(sys.argv[2], "rb").read())
options = [("grpc.ssl_target_name_override", "site.test"), ("grpc.enable_http_proxy", 0)]
with grpc.secure_channel(sys.argv[1], trust, options) as channel:
    stub, asked = health_pb2_grpc.HealthStub(channel), health_pb2.HealthCheckRequest()
    print(stub.Check(asked, timeout=30).status, next(stub.Watch(asked, timeout=30)).status)  # noqa: T201
"""


@pytest.fixture(scope="module", autouse=True)
def _routes(edge):
    described = FileDescriptorSet()
    health_pb2.DESCRIPTOR.CopyToProto(described.file.add())
    edge.serve(
        {"tls": "cluster", "compress": True},
        {"path": "/plain", "allow_http": True},
        {"hosts": "*.site.test", "tls": "cluster"},
        {"hosts": "own.site.test", "backends": ["other"]},
        {
            "path": f"/{HEALTH}",
            "backends": ["rpc"],
            "grpc_web": True,
            "transcode": {"descriptors": "api", "services": HEALTH},
        },
        configs={"api": described.SerializeToString()},
    )
    edge.wait_for_tls()


def test_http_leads_to_https_with_http2(edge):
    body, version = edge.curl("-L", "-d", "abc", "-w", "\n%{http_version}", "http://site.test/a?b").split("\n")
    seen = json.loads(body)
    assert (version, seen["path"], seen["body_bytes"], seen["headers"]["x-forwarded-proto"]) == (
        "2",
        "/a?b",
        3,
        "https",
    )
    assert edge.get("/", headers={"X-Forwarded-Proto": "https"}).status == 308
    assert edge.get("/plain").status == 200


def test_a_wildcard_certificate_covers_names_with_routes_of_their_own(edge):
    edge.wait_for_tls("own.site.test")
    assert edge.get("http://own.site.test/").status == 308
    assert edge.get("https://own.site.test/")["name"] == "other"


def test_http3(edge):
    assert edge.get("https://site.test/").headers["alt-svc"].startswith('h3=":443"')

    class Client(aioquic.asyncio.QuicConnectionProtocol):
        def __init__(self, quic, **options):
            super().__init__(quic, **options)
            self.http, self.body = H3Connection(quic), asyncio.StreamReader()

        def quic_event_received(self, event):
            for each in self.http.handle_event(event):
                self.body.feed_data(each.data if isinstance(each, DataReceived) else b"")
                if each.stream_ended:
                    self.body.feed_eof()

    async def fetch():
        settings = QuicConfiguration(alpn_protocols=["h3"], server_name="site.test", cafile=str(edge.ca))
        async with aioquic.asyncio.connect(
            edge.lab.address("host-2"), 443, configuration=settings, create_protocol=Client
        ) as client:
            asked = {b":method": b"GET", b":scheme": b"https", b":authority": b"site.test", b":path": b"/three"}
            client.http.send_headers(0, list(asked.items()), end_stream=True)
            client.transmit()
            return await client.body.read()

    assert json.loads(edge.inside(lambda: asyncio.run(asyncio.wait_for(fetch(), SECONDS_MAX))))["path"] == "/three"


def test_websockets_and_events_are_not_buffered(edge):
    with edge.websocket() as socket:
        socket.send("hello")
        assert socket.recv(SECONDS_MAX) == "hello"
    with edge.open("https://site.test/events", headers={"Accept-Encoding": "gzip, br"}) as endless:
        assert endless.readline().startswith(b"data: ")


def test_grpc_grpc_web_and_json_reach_one_server(edge):
    command = [sys.executable, "-c", GRPC_CLIENT, f"{edge.lab.address('host-3')}:443", str(edge.ca)]
    assert edge.lab.run_in("client", command).stdout == "1 1\n"
    url = f"https://site.test/{HEALTH}/Check"
    web = edge.get(url, method="POST", body=bytes(5), headers={"Content-Type": "application/grpc-web+proto"})
    assert web.body.startswith(b"\0\0\0\0\2\x08\x01\x80") and b"grpc-status:0" in web.body
    assert edge.get(url, method="POST", body=b"{}")["status"] == "SERVING"
    assert edge.get(url, method="POST", body=b'{"service": "none"}').status == 404
