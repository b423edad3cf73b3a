"""Functions that are called for readable descriptors."""

import math
import socket
from contextlib import closing

import pytest
import trio

from raft.readiness import Readiness


def test_serving_ends_by_answer_error_or_cancellation_and_starves_nobody() -> None:
    def broken() -> bool:
        raise ValueError("no frame")

    async def main() -> None:
        left, right = socket.socketpair()
        with left, right, closing(Readiness()) as readiness:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(readiness.run, lambda: math.inf)
                left.send(b"ab.cd")
                await readiness.serve(right.fileno(), lambda: right.recv(1) != b".")
                with trio.move_on_after(0.02):
                    await readiness.serve(right.fileno(), lambda: True)
                with pytest.raises(ValueError, match="no frame"):
                    await readiness.serve(right.fileno(), broken)
                assert right.recv(9) == b"cd"
                nursery.cancel_scope.cancel()

    trio.run(main)
