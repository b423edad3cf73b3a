"""gRPC streams of every kind: `serve ADDRESS`, or `call ADDRESS [CA_FILE]`."""

from __future__ import annotations

import hashlib
import os
import queue
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc

SERVICE, SECONDS_MAX = "test.Streams", 120
MESSAGE_BYTES, MESSAGES, TURNS, STREAMS = 1 << 20, 200, 2000, 300
METADATA = (("tenant", "a b"), ("trace-bin", bytes(range(256))))
DETAILS = "nicht möglich: 100%"


def serve(address: str) -> None:
    cancelled = threading.Event()

    def chat(messages, context):
        context.send_initial_metadata([each for each in context.invocation_metadata() if each.key in dict(METADATA)])
        yield from messages
        context.set_trailing_metadata(METADATA)

    def upload(messages, _context):
        digest = hashlib.sha256()
        for each in messages:
            digest.update(each)
        return digest.digest()

    def download(message, context):
        yield from [message] * MESSAGES
        context.abort(grpc.StatusCode.DATA_LOSS, DETAILS)

    def watch(_message, context):
        context.add_callback(cancelled.set)
        yield str(context.time_remaining()).encode()
        cancelled.wait()

    methods = {
        "Chat": grpc.stream_stream_rpc_method_handler(chat),
        "Upload": grpc.stream_unary_rpc_method_handler(upload),
        "Download": grpc.unary_stream_rpc_method_handler(download),
        "Watch": grpc.unary_stream_rpc_method_handler(watch),
        "Cancelled": grpc.unary_unary_rpc_method_handler(lambda *_: bytes([cancelled.wait(SECONDS_MAX)])),
    }
    server = grpc.server(ThreadPoolExecutor(16), [grpc.method_handlers_generic_handler(SERVICE, methods)])
    server.add_insecure_port(address)
    server.start()
    server.wait_for_termination()


def call(address: str, ca: str = "") -> str:
    options = [("grpc.enable_http_proxy", 0)]
    if ca:
        channel = grpc.secure_channel(address, grpc.ssl_channel_credentials(Path(ca).read_bytes()), options)
    else:
        channel = grpc.insecure_channel(address, options)
    with channel:
        for check in (_take_turns, _upload, _download, _cancel, _open_many):
            check(channel)
    return f"{TURNS} turns, {MESSAGES} MiB each way, a cancelled call, {STREAMS} streams at once"


def _take_turns(channel: grpc.Channel) -> None:
    """Each message waits for the answer to the last, so nothing may be buffered."""
    outgoing = queue.SimpleQueue()
    chat = channel.stream_stream(f"/{SERVICE}/Chat")(iter(outgoing.get, None), SECONDS_MAX, METADATA)
    assert set(METADATA) <= set(chat.initial_metadata())
    for turn in range(TURNS):
        outgoing.put(b"%d" % turn)
        assert next(chat) == b"%d" % turn
    outgoing.put(None)
    assert not list(chat) and set(METADATA) <= set(chat.trailing_metadata())


def _upload(channel: grpc.Channel) -> None:
    message = os.urandom(MESSAGE_BYTES)
    digest = channel.stream_unary(f"/{SERVICE}/Upload")(iter([message] * MESSAGES), SECONDS_MAX)
    assert digest == hashlib.sha256(message * MESSAGES).digest()


def _download(channel: grpc.Channel) -> None:
    message = os.urandom(MESSAGE_BYTES)
    download = channel.unary_stream(f"/{SERVICE}/Download")(message, SECONDS_MAX)
    assert all(next(download) == message for _ in range(MESSAGES))
    assert (download.code(), download.details()) == (grpc.StatusCode.DATA_LOSS, DETAILS)


def _cancel(channel: grpc.Channel) -> None:
    watch = channel.unary_stream(f"/{SERVICE}/Watch")(b"", 1000)
    assert 900 < float(next(watch)) < 1100  # the deadline arrives, rounded
    watch.cancel()
    assert channel.unary_unary(f"/{SERVICE}/Cancelled")(b"", SECONDS_MAX) == b"\1"


def _open_many(channel: grpc.Channel) -> None:
    """More than the proxy takes on one connection."""
    chat = channel.stream_stream(f"/{SERVICE}/Chat")
    calls = [chat(iter([b"%d" % each]), SECONDS_MAX) for each in range(STREAMS)]
    with ThreadPoolExecutor(STREAMS) as pool:
        assert list(pool.map(list, calls)) == [[b"%d" % each] for each in range(STREAMS)]


if __name__ == "__main__":
    sys.stdout.write({"serve": serve, "call": call}[sys.argv[1]](*sys.argv[2:]))
