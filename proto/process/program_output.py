"""Runs a program that an operator has configured, and captures its output."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
from collections.abc import Sequence
from pathlib import Path

import trio

_END_S_MAX = 30.0  # how long to wait for the exit after SIGKILL


async def output_of(argv: Sequence[str], input_data: bytes, output_bytes_max: int) -> bytes:
    """Returns the program's standard output for `input_data`. Cancellation kills its process group.

    Raises OSError or ValueError. The latter's message is meant to follow the program's name, and quotes no output.
    """
    process = await trio.lowlevel.open_process(
        argv,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        env={**os.environ, "HOME": str(Path.home())},  # programs keep their settings there, and systemd sets none
        cwd="/",
        start_new_session=True,
    )
    assert process.stdio is not None
    output = b""
    try:
        async with process.stdio as pipes:
            with contextlib.suppress(trio.BrokenResourceError):  # the program need not read its input
                await pipes.send_all(input_data)
            await pipes.send_eof()
            async for chunk in pipes:
                output += chunk
                if len(output) > output_bytes_max:
                    raise ValueError(f"printed more than {output_bytes_max} bytes")
        status = await process.wait()
    except BaseException:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        with trio.move_on_after(_END_S_MAX, shield=True):
            await process.wait()
        raise
    if status:
        raise ValueError(f"ended with exit status {status}")
    return output
