"""Each limit of the proxy follows its setting, and ends what docs/reference/routes.md says."""

from __future__ import annotations

import dataclasses
import json
import socket

import h2.connection
import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto, FileDescriptorSet

from daemon.node.config.sections import ProxyConfig
from net.proxy.model import ProxySettings
from tests.proxy.echo import Echo
from tests.proxy.servers import METHOD, grpc_server
from tests.proxy.wire import Answer, answering, exchange, request

pytestmark = [pytest.mark.root, pytest.mark.release]

OWN_PORT = 8001
SMALL = {
    "header_bytes_max": 4 << 10,
    "response_header_bytes_max": 8 << 10,
    "retry_body_bytes_max": 1 << 10,
    "transcode_bytes_max": 1 << 10,
    "http2_streams_max": 7,
    "header_timeout_s": 1,
    "keep_alive_s": 1,
    "rate_limit_clients_max": 1,
}


def test_the_defaults_are_those_of_the_manual():
    documented = dataclasses.asdict(ProxyConfig())
    for each in dataclasses.fields(ProxySettings):
        if each.name in documented.keys() - {"user_id", "memory_bytes_max"}:
            assert each.default == documented[each.name], each.name


def test_headers(lone):
    lone.serve({}, {"path": "/own", "port": OWN_PORT}, settings=SMALL)
    assert [lone.get("/", "PUT", {"A": "a" * size}, bytes(9000)).status for size in (3000, 5000)] == [200, 431]
    for size, status in ((7000, 200), (9000, 502)):
        text = f"HTTP/1.1 200 OK\r\nA: {'a' * size}\r\nContent-Length: 0\r\n\r\n".encode()
        with lone.backend(answering(text), OWN_PORT):
            assert lone.get("/own").status == status


def test_streams(lone):
    lone.serve({}, settings=SMALL)
    client = h2.connection.H2Connection()
    client.initiate_connection()
    with lone.connect() as connection:
        connection.sendall(client.data_to_send())
        client.receive_data(connection.recv(999))
    assert client.remote_settings.max_concurrent_streams == 7


def test_the_times_for_headers_and_between_requests_end_no_request(lone):
    lone.serve({"tls": "cluster", "allow_http": True}, settings=SMALL)
    with lone.dial("127.0.0.1", 443) as no_handshake, lone.connect() as unused, lone.connect() as halfway:
        halfway.sendall(b"GET / HTTP/1.1\r\n")
        assert lone.get("/", headers={"X-Sleep": "1.5"}).status == 200
        no_handshake.settimeout(5)  # Envoy's own limit is 15 s
        assert no_handshake.recv(1) == unused.recv(1) == b""
        assert exchange(halfway, b"").status == 408


def test_the_time_for_an_answer_ends_no_upgrade(lone):
    class Late(Echo):
        def handle(self):
            self.connection.recv(999)
            self.wfile.write(b"HTTP/1.1 101 OK\r\nUpgrade: a\r\nConnection: Upgrade\r\n\r\n")
            self.wfile.write(self.rfile.readline())

    timeouts = {"timeout": "200ms", "retries": {"timeout": "200ms"}}
    lone.serve(timeouts, {"path": "/own", "port": OWN_PORT, **timeouts}, settings=SMALL)
    with lone.backend(Late, OWN_PORT), lone.connect() as connection, connection.makefile("rb") as stream:
        connection.sendall(request("GET /own", "Connection: Upgrade", "Upgrade: a"))
        assert Answer(stream).status == 101
        assert [lone.get("/", headers={"X-Sleep": 1}).status for _ in range(2)] == [504, 504]
        connection.sendall(b"hello\n")
        assert stream.readline() == b"hello\n"


def test_clients_of_a_rate_limit(lone):
    lone.serve({"rate_limit": {"requests": 1, "per": "1h", "by": "client"}}, settings=SMALL)
    assert [lone.get("/", source=f"192.0.2.{each}").status for each in (1, 1, 2, 1)] == [200, 429, 200, 200]


@pytest.mark.parametrize(("settings", "fits", "too_large"), [(SMALL, 1000, 2000), ({}, 250_000, 300_000)])
def test_the_body_of_a_retry(lone, settings, fits, too_large):
    tries = []

    class Counting(Echo):
        def answer(self, *line):
            tries.append(line)
            return super().answer(*line)

    lone.serve({"retries": 1}, port=OWN_PORT, settings=settings)
    with lone.backend(Counting, OWN_PORT):
        for size, count in ((fits, 2), (too_large, 1)):
            tries.clear()
            assert (lone.get("/", "PUT", {"X-Status": 503}, bytes(size))["body_bytes"], len(tries)) == (size, count)


@pytest.mark.parametrize(("settings", "size", "status"), [({}, 1_000_000, 200), (SMALL, 2000, 413)])
def test_what_is_transcoded(lone, settings, size, status):
    text = {"name": "Text", "field": [{"name": "text", "number": 1, "type": "TYPE_STRING", "json_name": "text"}]}
    say = {"name": "Say", "input_type": ".test.Text", "output_type": ".test.Text"}
    file = FileDescriptorProto(
        name="a", package="test", message_type=[text], service=[{"name": "Echo", "method": [say]}]
    )
    route = {"transcode": {"descriptors": "api", "services": "test.Echo"}}
    configs = {"api": FileDescriptorSet(file=[file]).SerializeToString()}
    lone.serve(route, port=OWN_PORT, protocol="grpc", configs=configs, settings=settings)
    with grpc_server(lone, OWN_PORT):
        reply = lone.get(METHOD, "POST", body=json.dumps({"text": "a" * size}))
    assert reply.status == status and (status != 200 or len(reply["text"]) == size)


def test_connections(lone):
    lone.serve({}, settings={"connections_max": 100, "threads": 1})
    held = [lone.connect() for _ in range(101)]
    try:
        assert held[-1].recv(1, socket.MSG_PEEK) == b""
        assert lone.get("/", over=held[0]).status == 200
    finally:
        for each in held:
            each.close()
