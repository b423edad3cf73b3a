"""What a browser and a script get from `fairway ui`."""

from __future__ import annotations

import contextlib
import gzip
import json
import os
import struct
import threading
from http.client import HTTPConnection
from socket import SHUT_WR, create_connection

import grpc
import pytest
from websockets.exceptions import InvalidStatus
from websockets.sync.client import connect

from proto import control_pb2 as control
from proto.host_pb2 import ExecInput, ExecOutput, LogChunk
from proto.rules.metadata import MISSING_RIGHT, REFUSAL_CODE, REVOKED, TENANT, TOO_FAST
from proto.tenants_api_pb2 import CheckTenantsReply
from tests.cli.control_server import stream_of
from tests.gateway.conftest import API, browser, running_ui
from web.files import FOLDER
from web.methods import METHODS, REQUEST_BYTES_MAX
from web.pages import next_path

JSON, PROTO = {"content-type": "application/json"}, {"content-type": "application/proto"}
STREAM = {"content-type": "application/connect+proto"}
EMPTY = bytes(5)


def envelopes(data):
    while data:
        flags, size = struct.unpack_from(">BI", data)
        yield flags, data[5 : 5 + size]
        data = data[5 + size :]


def refusing(code, refusal, times=1000):
    left = iter(range(times))

    def handler(request, context):
        if next(left, None) is None:
            return control.ScaleServiceReply()
        context.set_trailing_metadata([(REFUSAL_CODE, refusal)])
        return context.abort(code, "no <b>way</b> ü")

    return handler


def shell(ui, page, query="", **options):
    options = {"origin": ui.origin, "subprotocols": ["fairway.v1", f"key.{page.headers['fairway-key']}"], **options}
    cookie = "; ".join(f"{name}={value}" for name, value in page.cookies.items())
    url = f"ws{ui.origin.removeprefix('http')}{API}Exec{query}"
    return connect(url, additional_headers={"cookie": cookie}, proxy=None, **options)


def test_calls_in_json_and_binary(server, page):
    reply, tenants = control.ListTasksReply(), []
    for number in range(2000):
        reply.tasks.add().meta.id = f"task-{number}"

    def listing(request, context):
        tenants.append(dict(context.invocation_metadata()).get(TENANT))
        return reply

    server.on("ListTasks", listing)
    as_json = page.post(f"{API}ListTasks", json={"app": "shop"}, headers={"fairway-tenant": "*"})
    assert as_json.json()["tasks"][1999]["meta"]["id"] == "task-1999"
    packed = gzip.compress(control.ListTasksRequest(app="shop").SerializeToString())
    binary = page.post(f"{API}ListTasks", content=packed, headers=PROTO | {"content-encoding": "gzip"})
    assert control.ListTasksReply.FromString(binary.content) == reply
    assert binary.headers["content-encoding"] == "gzip"
    plain = page.post(
        f"{API}ListTasks", content=b'\xef\xbb\xbf{"app": "shop"}\r\n', headers=JSON | {"accept-encoding": "gzip;q=0"}
    )
    assert "content-encoding" not in plain.headers
    assert [each.app for each in server.asked("ListTasks")] == ["shop"] * 3
    assert tenants == ["*", None, None]


@pytest.mark.parametrize(
    ("path", "body", "headers", "status", "words"),
    [
        (f"{API}ListTasks", b'{"ap": "shop"}', JSON, 400, 'no field named "ap"'),
        (f"{API}ListTasks", b"[]", JSON, 400, "JSON object"),
        (f"{API}ListTasks", b"[" * 100_000, JSON, 400, "not a valid"),
        (f"{API}ListTasks", b"\xff{", JSON, 400, "not a valid"),
        (f"{API}ListTasks", b"{}", {"content-type": "application/x-www-form-urlencoded"}, 415, "application/json"),
        (f"{API}ListTasks", b"{}", JSON | {"content-encoding": "gzip"}, 400, "gzip"),
        (f"{API}ListTasks", b"{}", JSON | {"content-encoding": "br"}, 501, "gzip"),
        (
            f"{API}ListTasks",
            gzip.compress(bytes(REQUEST_BYTES_MAX + 1), 1),
            PROTO | {"content-encoding": "gzip"},
            429,
            "larger",
        ),
        (f"{API}ListTasks", b"{}", JSON | {"connect-timeout-ms": "soon"}, 400, "Connect-Timeout-Ms"),
        (f"{API}Exec", b"{}", JSON, 501, "WebSocket"),
        ("/fairway.v1.Local/CreateContext", b"{}", JSON, 404, "no such method"),
        ("/fairway.v1.Host/ReadLog", b"{}", JSON, 404, "no such method"),
        (f"{API}..%2Ffairway.v1.Local%2FStatus", b"{}", JSON, 404, "no such method"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_bad_request_reaches_no_daemon(server, page, path, body, headers, status, words):
    answer = page.post(path, content=body, headers=headers)
    assert (answer.status_code, server.requests) == (status, [])
    assert words in answer.json()["message"]


def test_every_method_has_a_form_in_json():
    for method in METHODS.values():
        assert method.request_from_json(b"") == b""
        assert isinstance(json.loads(method.reply_as_json(b"")), dict)


@pytest.mark.parametrize(
    ("code", "refusal", "status", "name"),
    [
        (grpc.StatusCode.PERMISSION_DENIED, MISSING_RIGHT, 403, "permission_denied"),
        (grpc.StatusCode.PERMISSION_DENIED, REVOKED, 401, "unauthenticated"),
        (grpc.StatusCode.UNAVAILABLE, "no leader", 503, "unavailable"),
    ],
)
def test_a_refusal_keeps_its_codes_and_a_change_is_not_repeated(server, page, code, refusal, status, name):
    server.on("ScaleService", refusing(code, refusal))
    answer = page.post(f"{API}ScaleService", json={})
    assert (answer.status_code, answer.headers[REFUSAL_CODE]) == (status, refusal)
    assert answer.json() == {"code": name, "message": "no <b>way</b> ü"}
    assert len(server.asked("ScaleService")) == 1


def test_a_call_above_the_rate_limit_is_sent_again(server, page):
    server.on("ScaleService", refusing(grpc.StatusCode.RESOURCE_EXHAUSTED, TOO_FAST, times=4))
    assert page.post(f"{API}ScaleService", json={}).status_code == 200


def test_streams_end_with_their_error(server, page):
    def logs(request, context):
        yield LogChunk()
        context.abort(grpc.StatusCode.UNAVAILABLE, "gone")

    server.on("Logs", logs)
    end = {"error": {"code": "unavailable", "message": "gone"}, "metadata": {}}
    first, last = envelopes(page.post(f"{API}Logs", content=EMPTY, headers=STREAM).content)
    assert (first, last[0], json.loads(last[1])) == ((0, b""), 2, end)
    lines = page.post(f"{API}Logs", json={}).text.splitlines()
    assert (len(lines), json.loads(lines[1])) == (2, end)
    assert len(server.asked("Logs")) == 2  # or lines would be shown twice
    server.refuse("Logs", grpc.StatusCode.NOT_FOUND, "no such service")
    assert page.post(f"{API}Logs", json={}).status_code == 404


def test_the_messages_of_a_stream_are_compressed_on_request(server, page):
    reply = control.ListTasksReply()
    reply.tasks.add().meta.name = "x" * 5000
    server.on("WatchTasks", stream_of(reply))
    answer = page.post(f"{API}WatchTasks", content=EMPTY, headers=STREAM | {"connect-accept-encoding": "gzip"})
    (flags, data), end = envelopes(answer.content)
    assert (flags, gzip.decompress(data), end) == (1, reply.SerializeToString(), (2, b"{}"))


@pytest.mark.parametrize("how", ["leaves", "signs out", "times out"])
def test_a_stream_is_cancelled_when_its_client(server, page, how):
    cancelled = threading.Event()

    def endless(request, context):
        context.add_callback(cancelled.set)
        yield LogChunk()
        cancelled.wait(30)

    server.on("Logs", endless)
    headers = {"connect-timeout-ms": "1000"} if how == "times out" else {}
    with page.stream("POST", f"{API}Logs", json={}, headers=headers) as answer:
        lines = answer.iter_lines()
        next(lines)
        if how == "signs out":
            cookies = dict(page.cookies)
            assert page.post("/auth/signout").status_code == 204
            assert json.loads(next(lines))["error"]["code"] == "unauthenticated"
            page.cookies.update(cookies)
            assert page.get("/auth/session").status_code == 401
        elif how == "times out":
            assert json.loads(next(lines))["error"]["code"] == "deadline_exceeded"
    assert cancelled.wait(30)


def test_a_shell_runs_through_a_websocket(server, ui, page):
    def echo(requests, context):
        yield ExecOutput(stdout=dict(context.invocation_metadata())[TENANT].encode())
        yield from (ExecOutput(stdout=each.stdin) for each in requests)

    server.on("Exec", echo)
    with shell(ui, page, "?tenant=shop") as socket:
        assert (socket.subprotocol, ExecOutput.FromString(socket.recv(30)).stdout) == ("fairway.v1", b"shop")
        for typed in (b"ls\n", bytes(range(256)) * 4000):
            socket.send(ExecInput(stdin=typed).SerializeToString())
            assert ExecOutput.FromString(socket.recv(30)).stdout == typed
        socket.send("end")
        assert list(socket) == ["{}"]


def test_a_websocket_needs_the_origin_and_the_key(server, ui, page):
    with pytest.raises(InvalidStatus, match="403"):
        shell(ui, page, origin="http://127.0.0.1:1")
    with shell(ui, page, subprotocols=["fairway.v1", "key."]) as socket:
        assert json.loads(socket.recv(30))["error"]["code"] == "unauthenticated"
    assert server.requests == []


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"fairway-key": ""}, 401),
        ({"cookie": "other=1"}, 401),
        ({"origin": "http://127.0.0.1:1"}, 403),
        ({"origin": "null"}, 403),
        ({"sec-fetch-site": "same-site"}, 403),
        ({"sec-fetch-site": "cross-site", "sec-fetch-mode": "navigate"}, 403),
        ({"host": "rebound.example", "origin": "http://rebound.example"}, 421),
        ({"host": "localhost.example"}, 421),
        ({"authorization": "Bearer guess"}, 401),
    ],
    ids=str,
)
def test_only_the_page_itself_may_call(server, page, headers, status):
    answer = page.post(f"{API}GetCaller", json={}, headers=headers)
    assert (answer.status_code, server.requests) == (status, [])
    assert not [name for name in answer.headers if name.startswith("access-control")]


def test_a_forwarded_port_and_foreign_cookies_do_no_harm(server, page):
    ((name, value),) = page.cookies.items()
    cookie = f'odd={{"a": "b c"}}; large={"x" * 30_000}; {name}={value}'
    headers = {"host": "localhost:9000", "origin": "http://localhost:9000", "cookie": cookie}
    assert page.post(f"{API}GetCaller", json={}, headers=headers).json()["actor"] == "user/anna"


def test_a_link_works_once(ui):
    link = ui.link()
    with contextlib.closing(browser(ui.origin)) as first, contextlib.closing(browser(ui.origin)) as second:
        assert second.head(link).status_code == 404
        assert second.get(link, headers={"sec-purpose": "prefetch;prerender"}).status_code == 503
        answer = first.get(f"{link}&next=/hosts")
        assert answer.headers["location"].startswith("/hosts#key=")
        assert answer.headers["set-cookie"].endswith("; Path=/; HttpOnly; SameSite=Strict")
        assert first.get(link).headers["location"] == "/"
        refused = second.get(link)
        assert (refused.status_code, dict(second.cookies)) == (403, {})
        assert "require-trusted-types-for 'script'" in refused.headers["content-security-policy"]


@pytest.mark.parametrize(
    "text", ["//x.example", "https://x.example", "", "/auth/signin", pytest.param("/" + "x" * 5000, id="long"), " /x"]
)
def test_signing_in_leads_only_to_a_view(text):
    assert next_path(text) == "/"
    assert next_path("/\\x.example\r\n/ü?q=a%20b&r=1#x") == "/%5Cx.example%0D%0A/%C3%BC?q=a%20b&r=1"


def test_a_proxy_that_drops_the_port_from_host_does_no_harm(server, page):
    headers = {"host": "localhost", "origin": "http://localhost:9000", "sec-fetch-site": "same-origin"}
    assert page.post(f"{API}GetCaller", json={}, headers=headers).status_code == 200


UPGRADE = b"Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: " + b"A" * 22


@pytest.mark.parametrize(
    "sent",
    [
        b"GET /fairway.v1.Control/Exec HTTP/1.1\r\nHost: localhost\r\n" + UPGRADE + b"==\r\n\r\nx\n",
        b"GET / HTTP/1.1\r\nHost: localhost\r\n" + UPGRADE + b"==\r\nSec-WebSocket-Protocol: \xff\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: h2c\r\nHTTP2-Settings: \xff\r\n\r\n",
        b"\x16\x03\x01\x02\x00\r\n\r\n",
        b"POST /fairway.v1.Control/ListApps HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n"
        b"Connection: close\r\n\r\n" + b"1\r\nx\r\n" * 100 + b"0\r\n\r\n",
    ],
    ids=["data after an upgrade", "odd protocol", "odd settings", "TLS", "refused unread"],
)
def test_a_broken_request_ends_only_its_own_connection(server, ui, page, sent):
    with create_connection(("127.0.0.1", page.base_url.port), 30) as connection, contextlib.suppress(ConnectionError):
        connection.sendall(sent)
        connection.shutdown(SHUT_WR)
        while connection.recv(4096):
            pass
    assert page.post(f"{API}GetCaller", json={}).status_code == 200


def test_an_idle_connection_ends_when_the_client_closes_its_side(page):
    with contextlib.closing(HTTPConnection("127.0.0.1", page.base_url.port, timeout=30)) as connection:
        connection.request("GET", "/")
        assert connection.getresponse().read()
        connection.sock.shutdown(SHUT_WR)
        assert connection.sock.recv(1) == b""


def test_the_link_opens_the_tenant_that_was_asked_for(server):
    server.on("CheckTenants", CheckTenantsReply())
    with (
        running_ui("--no-browser", "--tenant", "red", FAIRWAY_SOCKET=str(server.socket)) as ui,
        contextlib.closing(browser(ui.origin)) as page,
    ):
        assert page.get(ui.first_link).headers["location"].startswith("/?tenant=red#key=")


def test_files_are_served_with_their_policies(page):
    index = page.get("/services/shop/web.v2", headers={"sec-fetch-site": "cross-site", "sec-fetch-mode": "navigate"})
    assert index.content == (FOLDER / "index.html").read_bytes()
    assert "unsafe" not in index.headers["content-security-policy"]
    script = page.get("/static/app.js")
    assert (script.headers["content-encoding"], script.content) == ("gzip", (FOLDER / "app.js").read_bytes())
    assert page.get("/static/app.js", headers={"if-none-match": script.headers["etag"]}).status_code == 304
    for path in ("/static/..%2Ffiles.py", "/static/%00", "/static/"):
        assert page.get(path).status_code == 404


def test_the_browser_gets_a_link_of_its_own(server, tmp_path):
    os.mkfifo(opened := tmp_path / "opened")
    (program := tmp_path / "browser").write_text(f'#!/bin/sh\necho "$1" > {opened}\n')
    program.chmod(0o755)
    with running_ui(FAIRWAY_SOCKET=str(server.socket), BROWSER=str(program)) as ui:
        for link in (opened.read_text().strip(), ui.first_link):
            with contextlib.closing(browser(ui.origin)) as client:
                assert client.get(link).status_code == 303
