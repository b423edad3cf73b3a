"""Limits of bodies, compression and error pages change only what their names say."""

from __future__ import annotations

import contextlib
import gzip
import select
import socketserver
from concurrent.futures import ThreadPoolExecutor

import grpc
import h2.connection
import h2.events
import pytest

from tests.proxy.echo import Echo, read_fields
from tests.proxy.lone import PORT, SECONDS_MAX
from tests.proxy.wire import Answer, answering, exchange, request

pytestmark = pytest.mark.root

OWN_PORT = 8001
PAGE = '<p>100% später ]] \\ "</p>'


class Mirror(Echo):
    def handle(self):
        read_fields(self.rfile)
        self.wfile.write(b"HTTP/1.1 101 OK\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\r\n")
        while line := self.rfile.readline():
            self.wfile.write(line)


def test_the_limit_of_a_body_is_not_one_of_a_websocket(lone):
    lone.serve({"max_body_size": "1k"}, port=OWN_PORT)
    with lone.backend(Mirror, OWN_PORT), lone.connect() as connection, connection.makefile("rb") as stream:
        connection.sendall(request("GET /", "Connection: Upgrade", "Upgrade: websocket"))
        assert Answer(stream).status == 101
        for _ in range(5):
            connection.sendall(b"a" * 900 + b"\n")
            assert len(stream.readline()) == 901


def test_headers_do_not_lift_the_limit(lone):
    lone.serve({"max_body_size": "1k"})
    chunks = "800\r\n" + "a" * 2048 + "\r\n0\r\n\r\n"
    for more in ("Upgrade: websocket", "X-Fairway-Upgrade: a", "Content-Type: application/grpc"):
        answer = exchange(lone.connect(), request("POST /", "Content-Length: 2048", more, body="a" * 2048))
        assert answer.status == 413 or answer.headers["grpc-status"] != "0"
    upgrade = ("Connection: Upgrade", "Upgrade: websocket", "Transfer-Encoding: chunked")
    assert exchange(lone.connect(), request("POST /", *upgrade, body=chunks)).status == 403


@pytest.mark.parametrize(
    "keys", [{"max_body_size": "1k"}, pytest.param({"auth": {"basic": "users"}}, marks=pytest.mark.release)]
)
def test_a_client_that_sends_all_before_it_reads_gets_the_refusal(lone, keys):
    lone.serve(keys, secrets={"users": "a:b"})
    assert lone.get("/", "PUT", body=bytes(10_000_000)).status in (401, 413)
    assert lone.get("/", "PUT", body=iter([bytes(100_000)] * 20)).status in (401, 413)


@pytest.mark.parametrize("by", ["policy", "service"])
def test_a_refusal_during_an_upload_reaches_a_caller_in_the_mesh(lone, by):
    mesh = {"allow": [{"from": "web", "methods": "GET"}]} if by == "policy" else True
    lone.deploy({"web": {"mesh": True}, "api": {"port": OWN_PORT, "mesh": mesh}})

    class Refusing(socketserver.StreamRequestHandler):
        def handle(self):
            read_fields(self.rfile)
            self.wfile.write(b"HTTP/1.1 403 No\r\nConnection: close\r\nContent-Length: 0\r\n\r\n")
            self.rfile.read()

    def upload(body):
        return lone.get("/", "PUT", body=body, over=lone.call("web", "api", OWN_PORT)).status

    bodies = [bytes(4_000_000), [bytes(100_000)] * 40]  # with a length, and in chunks
    with lone.backend(Refusing, OWN_PORT), ThreadPoolExecutor(2) as pool:
        assert list(pool.map(upload, bodies)) == [403, 403]


REFUSALS = {
    "/empty": b"Content-Length: 0\r\n\r\n",
    "/length": b"Content-Length: 2\r\n\r\nno",
    "/chunks": b"Transfer-Encoding: chunked\r\n\r\n1\r\nn\r\n1\r\no\r\n0\r\n\r\n",
}


@pytest.mark.parametrize("starved", [False, True], ids=["idle", "starved"])
def test_a_refusal_reaches_a_caller_in_the_mesh_during_a_long_upload(lone, starved):
    class Refusing(socketserver.StreamRequestHandler):
        def handle(self):
            path = self.rfile.readline().split()[1]
            self.wfile.write(b"HTTP/1.1 413 No\r\n" + REFUSALS[path.decode()])
            with contextlib.suppress(ConnectionError):
                while self.rfile.read(1 << 16):
                    pass

    def upload(path: str) -> tuple[int, bytes]:
        """Sends until an answer begins, as curl does."""
        with lone.call("web", "api", OWN_PORT) as connection, connection.makefile("rb") as stream:
            connection.sendall(request(f"PUT {path}", f"Content-Length: {1 << 40}"))
            with contextlib.suppress(ConnectionError):
                while not select.select([connection], [connection], [], SECONDS_MAX)[0]:
                    connection.send(bytes(1 << 16))
            answer = Answer(stream)
            return answer.status, answer.body

    lone.deploy({"web": {"mesh": True}, "api": {"port": OWN_PORT, "mesh": True}})
    cpu = lone.starved() if starved else contextlib.nullcontext()
    with lone.backend(Refusing, OWN_PORT), cpu, ThreadPoolExecutor(6) as pool:
        assert list(pool.map(upload, [*REFUSALS] * 2)) == [(413, b""), (413, b"no"), (413, b"no")] * 2


def test_in_a_grpc_stream_it_limits_each_message(lone):
    sizes = []

    def mirror(messages, _context):
        for each in messages:
            sizes.append(len(each))
            yield each

    def serve():
        server = grpc.server(ThreadPoolExecutor(1))
        handlers = {"Mirror": grpc.stream_stream_rpc_method_handler(mirror)}
        server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("a", handlers)])
        server.add_insecure_port(f"{lone.address('web')}:{OWN_PORT}")
        server.start()
        return server

    lone.deploy({"web": {"port": OWN_PORT, "protocol": "grpc", "routes": [{"max_body_size": "1k"}]}})
    server = lone.inside(serve)
    try:
        assert call(lone, [1000, 0, 1024] * 3) == "0" and sizes == [1000, 0, 1024] * 3
        assert call(lone, [496, 1025, 1]) == "8" and sizes[9:] in ([496], [496, 1])
    finally:
        server.stop(0).wait(SECONDS_MAX)


def call(lone, sizes):
    """The status of gRPC. Frames end in the middle of messages and their prefixes."""
    client = h2.connection.H2Connection()
    client.initiate_connection()
    own = {":method": "POST", ":scheme": "http", ":authority": "site.test", ":path": "/a/Mirror", "te": "trailers"}
    client.send_headers(1, [*own.items(), ("content-type", "application/grpc")])
    body = b"".join(b"\0" + size.to_bytes(4) + bytes(size) for size in sizes)
    for start in range(0, len(body), 503):
        client.send_data(1, body[start : start + 503])
    client.end_stream(1)
    with lone.connect() as connection:
        connection.sendall(client.data_to_send())
        while data := connection.recv(1 << 16):
            for event in client.receive_data(data):
                if status := dict(getattr(event, "headers", ())).get(b"grpc-status"):
                    return status.decode()
    return "closed"


def test_a_compressed_answer_keeps_a_weak_etag(lone):
    lone.serve({"compress": True}, port=OWN_PORT)
    text = b'HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nETag: "v1"\r\nContent-Length: 900\r\n\r\n' + b"a" * 900
    with lone.backend(answering(text), OWN_PORT):
        replies = [lone.get("/", headers={"Accept-Encoding": each}) for each in ("gzip", "br", "identity")]
    assert [each.headers["etag"] for each in replies] == ['W/"v1"', 'W/"v1"', '"v1"']
    assert gzip.decompress(replies[0].body) == b"a" * 900


def test_an_error_page_keeps_the_request_for_a_password(lone):
    route = {"auth": {"basic": "users"}, "error_pages": [{"statuses": [401], "page": "page"}]}
    lone.serve(route, secrets={"users": "a:b"}, configs={"page": PAGE})
    reply = lone.get("/")
    assert (reply.status, reply.body.decode()) == (401, PAGE) and reply.headers["www-authenticate"].startswith("Basic")
    with lone.connect() as connection, connection.makefile("rb") as stream:
        connection.sendall(request("HEAD /", "Connection: close"))
        assert stream.read().endswith(b"\r\n\r\n")


@pytest.mark.parametrize(
    "body",
    [
        b"Content-Length: 0\r\n\r\n",
        b"Content-Length: 3000000\r\n\r\n" + bytes(3_000_000),
        b"Transfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n",
        b"Transfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\nX-Sum: 1\r\n\r\n",
        b"\r\n",
    ],
    ids=["empty", "large", "chunked", "trailers", "closed"],
)
def test_an_error_page_replaces_only_the_body(lone, body):
    pages = [{"statuses": [404], "page": "other"}, {"statuses": [500, 503], "page": "page"}]
    lone.serve({"error_pages": pages}, configs={"page": PAGE, "other": "other"}, port=OWN_PORT)
    head = b"HTTP/1.1 503 No\r\nSet-Cookie: a=1\r\nSet-Cookie: b=2\r\nRetry-After: 5\r\n"
    head += b'Content-Encoding: gzip\r\nETag: "a"\r\n'
    with lone.backend(answering(head + body), OWN_PORT):
        reply = lone.get("/")
    assert (reply.status, reply.body.decode(), reply.headers["content-type"]) == (503, PAGE, "text/html; charset=utf-8")
    assert (reply.headers.get_all("set-cookie"), reply.headers["retry-after"]) == (["a=1", "b=2"], "5")
    assert not {"content-encoding", "etag"} & {each.lower() for each in reply.headers}
    assert lone.get("/").body.decode() == PAGE  # the proxy's own 503


def test_an_error_of_nothing_but_trailers_passes(lone):
    lone.serve({"error_pages": [{"statuses": 503, "page": "page"}]}, configs={"page": PAGE}, port=OWN_PORT)
    with lone.backend(answering(b"HTTP/1.1 503 No\r\nTransfer-Encoding: chunked\r\n\r\n0\r\nA: 1\r\n\r\n"), OWN_PORT):
        assert lone.get("/").status == 503


def test_an_upload_in_http2_may_have_megabytes_in_transit(lone):
    lone.serve({})
    client = h2.connection.H2Connection()
    client.initiate_connection()
    client.ping(bytes(8))
    with lone.connect() as connection:
        connection.sendall(client.data_to_send())
        while not any(
            isinstance(each, h2.events.PingAckReceived) for each in client.receive_data(connection.recv(999))
        ):
            pass
    assert client.outbound_flow_control_window > client.remote_settings.initial_window_size >= 4 << 20


def test_the_mesh_limits_a_body_that_is_sent_to_a_service_or_to_its_task(lone):
    lone.deploy({"web": {"mesh": True}, "api": {"port": PORT, "mesh": {"max_body_size": "100k"}}})
    for address in (lone.vip("api"), lone.address("api")):
        for size_bytes, status in ((100 << 10, 200), ((100 << 10) + 1, 413)):
            call = lone.dial(address, PORT, lone.address("web"))
            assert lone.get("/", "PUT", body=bytes(size_bytes), over=call).status == status
