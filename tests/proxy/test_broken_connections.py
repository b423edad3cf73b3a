"""Which requests a route repeats when the connection to a task breaks before the answer."""

from __future__ import annotations

import socket
import struct

import pytest

from tests.proxy.echo import Echo, read_fields

pytestmark = pytest.mark.root

PORT = 8047


@pytest.mark.parametrize(
    ("method", "route", "status"),
    [("GET", {}, 200), ("HEAD", {}, 200), ("POST", {}, 503), ("GET", {"retries": {"methods": ["PUT"]}}, 503)],
)
def test_only_requests_that_read_are_repeated_by_default(lone, method, route, status):
    seen = []

    class ResetsOnce(Echo):
        def answer(self, *line):
            seen.append(line)
            if len(seen) > 1:
                super().answer(*line)
            else:
                read_fields(self.rfile)
                self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                socket.close(self.connection.detach())
            return False

    lone.serve(route, port=PORT, pool={"max_requests_per_connection": 1})
    with lone.backend(ResetsOnce, PORT):
        reply = lone.get("/", method)
    assert (reply.status, len(seen)) == (status, 2 if status == 200 else 1)
    assert b"x-envoy-retry" not in reply.body
