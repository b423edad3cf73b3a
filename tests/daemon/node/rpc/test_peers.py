"""What the options of channels between hosts mean to gRPC."""

from __future__ import annotations

import socket
import time

import grpc
import pytest

from daemon.node.rpc.peers import CONNECT_MS_MAX, OPTIONS


def test_a_host_that_is_slow_to_greet_is_waited_for() -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as silent,
        grpc.insecure_channel(f"127.0.0.1:{silent.getsockname()[1]}", OPTIONS) as channel,
    ):
        began = time.monotonic()
        with pytest.raises(grpc.RpcError):
            channel.unary_unary("/any/Call")(b"", timeout=30)
        assert time.monotonic() - began > 0.9 * CONNECT_MS_MAX / 1000
