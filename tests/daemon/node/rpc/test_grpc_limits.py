"""What gRPC does by itself and must not: wait for a silent host, or put its own words in place of ours."""

from __future__ import annotations

import contextlib
import socket
import threading
import time
from collections.abc import Iterator
from concurrent import futures

import grpc
import pytest

from daemon.node.rpc.errors import DETAILS_BYTES_MAX, details_of
from daemon.node.rpc.peers import OPTIONS

LOOPBACK = "127.0.0.1"
METHOD = "/test.Test/Wait"


def plain(content: bytes) -> bytes:
    return content


@contextlib.contextmanager
def serving(answer: str | threading.Event) -> Iterator[int]:
    """A server that refuses in these words, or waits for the event."""

    def serve(_request: bytes, context: grpc.ServicerContext) -> bytes:
        if isinstance(answer, str):
            context.abort(grpc.StatusCode.INVALID_ARGUMENT, answer)
        answer.wait()
        return b""

    server = grpc.server(futures.ThreadPoolExecutor(2))
    handler = grpc.unary_unary_rpc_method_handler(serve, plain, plain)
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("test.Test", {"Wait": handler}),))
    port = server.add_insecure_port(f"{LOOPBACK}:0")
    server.start()
    yield port
    if not isinstance(answer, str):
        answer.set()
    server.stop(0).wait()


class Wire:
    """Between a client and a server; when it is cut, neither end hears of it."""

    def __init__(self, port: int) -> None:
        self.cut = threading.Event()
        self._server = socket.create_server((LOOPBACK, 0))
        self.port = self._server.getsockname()[1]
        self._far = socket.create_connection((LOOPBACK, port))
        threading.Thread(target=self._run, daemon=True).start()

    def _run(self) -> None:
        self._near, _ = self._server.accept()
        for source, sink in ((self._near, self._far), (self._far, self._near)):
            threading.Thread(target=self._copy, args=(source, sink), daemon=True).start()

    def _copy(self, source: socket.socket, sink: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                if not self.cut.is_set():
                    sink.sendall(data)

    def close(self) -> None:
        for each in (self._server, self._near, self._far):
            each.close()


def test_a_call_to_a_silent_host_is_ended_by_keepalive() -> None:
    with contextlib.ExitStack() as stack:
        wire = stack.enter_context(contextlib.closing(Wire(stack.enter_context(serving(threading.Event())))))
        with grpc.insecure_channel(f"{LOOPBACK}:{wire.port}", options=OPTIONS) as channel:
            call = channel.unary_unary(METHOD, plain, plain).future(b"", wait_for_ready=True)
            grpc.channel_ready_future(channel).result(30)
            time.sleep(0.2)  # the call is on its way
            wire.cut.set()
            with pytest.raises(grpc.RpcError) as caught:
                call.result(60)
            assert caught.value.code() == grpc.StatusCode.UNAVAILABLE


@pytest.mark.parametrize("word", ["port ", "Straße ", "ポート "])
def test_a_long_refusal_arrives_in_our_words(word: str) -> None:
    message = f"cannot deploy: {word * 20_000}"
    with serving(details_of(message)) as port, grpc.insecure_channel(f"{LOOPBACK}:{port}") as channel:
        call = channel.unary_unary(METHOD, plain, plain)
        with pytest.raises(grpc.RpcError) as caught:
            call(b"", timeout=30)
    assert caught.value.code() == grpc.StatusCode.INVALID_ARGUMENT
    assert caught.value.details().startswith(f"cannot deploy: {word}")
    assert caught.value.details().endswith("more characters)")
    assert details_of("short") == "short"
    problems = details_of("; ".join(f"{word}{number}" for number in range(5_000)))
    kept, _, more = problems.removesuffix(" more").rpartition("; ... and ")
    assert kept.endswith(f"{word}{4_999 - int(more)}")
    assert len(details_of(message)) <= DETAILS_BYTES_MAX + 40
