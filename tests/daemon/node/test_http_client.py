"""The daemon's HTTP client: when it uses the host's proxy, and how a request ends that cannot be sent."""

from __future__ import annotations

import gc
import os
import socket
import warnings
from collections.abc import Iterator
from functools import partial

import pytest
import trio

from daemon.node import http_client
from daemon.node.outgoing import AddressRefused, Guard
from tests.daemon.monitoring.webhooks.servers import free_port, http_server


@pytest.fixture
def proxy(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    with http_server(lambda _: (200, {}, b"proxy")) as url:
        monkeypatch.setenv("HTTP_PROXY", url)
        yield


pytestmark = pytest.mark.usefixtures("proxy")


def get(url: str, use_proxy: bool = True, guard: Guard = lambda _: "") -> bytes:
    request = http_client.Request(url=url, guard=guard, use_proxy=use_proxy, response_bytes_max=100)
    return trio.run(http_client.send, request).body


def test_a_server_that_can_be_reached_is_asked_directly() -> None:
    with http_server(lambda _: (200, {}, b"server")) as url:
        assert get(url) == b"server"


def test_another_is_asked_through_the_proxy_where_that_is_allowed(monkeypatch: pytest.MonkeyPatch) -> None:
    url = f"http://127.0.0.1:{free_port()}/"
    assert get(url) == b"proxy"
    with pytest.raises(http_client.NoResponse):
        get(url, use_proxy=False)
    with pytest.raises(AddressRefused):
        get(url, guard="not {}".format)
    monkeypatch.setenv("NO_PROXY", "127.0.0.1")
    with pytest.raises(http_client.NoResponse):
        get(url)


def test_the_proxy_resolves_a_name_that_the_host_cannot(monkeypatch: pytest.MonkeyPatch) -> None:
    async def unknown(*_: object) -> list[str]:
        raise socket.gaierror("no such name")

    monkeypatch.setattr(http_client, "addresses_of", unknown)
    assert get("http://receiver.invalid/") == b"proxy"


def test_a_guard_that_fails_lets_nothing_through() -> None:
    def broken(_address: str) -> str:
        raise OSError("netlink does not answer")

    with pytest.raises(http_client.NoResponse):
        get(f"http://127.0.0.1:{free_port()}/", guard=broken)


def test_a_bad_proxy_is_not_quoted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HTTP_PROXY", "http://user:hunter2/x@127.0.0.1")
    with pytest.raises(http_client.NoResponse, match="HTTP proxy") as failure:
        get(f"http://127.0.0.1:{free_port()}/")
    assert "hunter2" not in f"{failure.value} {failure.value.reason}"


def test_a_server_that_leaves_during_the_body_leaves_no_generator_open() -> None:
    async def hang_up(stream: trio.SocketStream) -> None:
        await stream.receive_some()

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            listeners = await nursery.start(partial(trio.serve_tcp, hang_up, 0, host="127.0.0.1"))
            url = f"http://127.0.0.1:{listeners[0].socket.getsockname()[1]}/"
            with pytest.raises(http_client.NoResponse):
                await http_client.send(
                    http_client.Request(url=url, method="POST", body=bytes(32 << 20), response_bytes_max=0)
                )
            gc.collect()
            nursery.cancel_scope.cancel()

    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        trio.run(main)
    assert [str(each.message) for each in caught] == []
