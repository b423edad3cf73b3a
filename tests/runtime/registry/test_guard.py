"""A registry that a limited caller has named, against servers of the test on loopback."""

from __future__ import annotations

import contextlib
import gzip
import json
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler

import pytest
import trio

from runtime.errors import AccessDenied, Unavailable
from runtime.registry import guard
from runtime.registry.address import Endpoint
from runtime.registry.client import RegistryClient
from tests.registry_servers import say, serve

Answer = Callable[[BaseHTTPRequestHandler], None]
Start = Callable[[Answer], int]


@pytest.fixture
def start() -> Iterator[Start]:
    """Starts a server and returns its port."""
    with contextlib.ExitStack() as stack:

        def one(answer: Answer) -> int:
            server = serve(answer)
            stack.callback(server.server_close)
            stack.callback(server.shutdown)
            return server.server_port

        yield one


def manifest(port: int, *allowed_ports: int) -> bytes:
    async def read() -> bytes:
        def may_connect(_host: str, port: int, address: str) -> bool:
            return port in allowed_ports or not address.startswith(("127.", "::1"))

        async with RegistryClient.opened(Endpoint(f"127.0.0.1:{port}", True), may_connect=may_connect) as client:
            return (await client.manifest("web", "1")).data

    return trio.run(read)


@pytest.mark.parametrize("way", ["redirect", "token service", "redirect of the token service"])
@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
def test_a_registry_cannot_send_the_client_to_a_forbidden_address(start: Start, way: str, host: str) -> None:
    reached: list[BaseHTTPRequestHandler] = []
    forbidden = f"http://{host}:{start(reached.append)}/"

    def answer(handler: BaseHTTPRequestHandler) -> None:
        if way == "redirect" or handler.path.startswith("/token"):
            say(handler, 307, {"Location": forbidden}, b"")
        else:
            realm = forbidden if way == "token service" else f"http://127.0.0.1:{port}/token"
            say(handler, 401, {"WWW-Authenticate": f'Bearer realm="{realm}"'}, b"")

    port = start(answer)
    with pytest.raises(AccessDenied, match="--allow-internal"):
        manifest(port, port)
    assert reached == []


def test_a_name_that_resolves_differently_the_second_time_gets_no_request(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def first_answer(_host: str, _port: int) -> list[str]:
        return ["192.0.2.1"]  # only checked: httpx connects to the address in the URL

    monkeypatch.setattr(guard, "resolve", first_answer)
    reached: list[BaseHTTPRequestHandler] = []
    with pytest.raises(AccessDenied):
        manifest(start(reached.append))
    assert reached == []


def test_a_response_is_not_inflated_in_memory(start: Start) -> None:
    packed = gzip.compress(bytes(1 << 20))
    port = start(lambda handler: say(handler, 200, {"Content-Encoding": "gzip"}, packed))
    assert manifest(port, port) == packed


def test_an_endless_token_is_not_read_to_its_end(start: Start) -> None:
    def answer(handler: BaseHTTPRequestHandler) -> None:
        if handler.path.startswith("/token"):
            body = json.dumps({"token": "x" * 200_000}).encode()
            say(handler, 200, {"Content-Length": str(1 << 40)}, body)
        else:
            say(handler, 401, {"WWW-Authenticate": f'Bearer realm="http://127.0.0.1:{port}/token"'}, b"")

    port = start(answer)
    with pytest.raises(Unavailable, match="gave no token"):
        manifest(port, port)
