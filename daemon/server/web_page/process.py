"""Runs the process of Fairway's web UI.

The process reads each configuration (a `WebPageOrder`) from standard input, and exits when that closes.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import AsyncIterable

import trio

from proto.process.child_program import python_command
from proto.web_page_pb2 import WebPageOrder


async def serve_page(configurations: AsyncIterable[WebPageOrder]) -> int:
    """Starts the process and sends it each configuration.

    Returns its exit status if it ends by itself. Raises OSError.
    """
    process = await trio.lowlevel.open_process(
        [
            *("setpriv", "--no-new-privs", "--inh-caps=-all", "--bounding-set=-all,+setuid,+setgid,+dac_read_search"),
            *python_command("fairway-ui", "web.main"),
        ],
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        cwd="/",
        env={"PATH": os.environ.get("PATH", os.defpath), "GRPC_VERBOSITY": "NONE"},
    )
    assert process.stdin is not None

    async def send(pipe: trio.abc.SendStream) -> None:
        async for configuration in configurations:
            try:
                await pipe.send_all(configuration.SerializeToString().hex().encode() + b"\n")
            except trio.BrokenResourceError:
                return

    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(send, process.stdin)
            status = await process.wait()
            nursery.cancel_scope.cancel()
        return status
    finally:
        process.kill()
        with trio.CancelScope(shield=True):
            await process.stdin.aclose()
            await process.wait()
