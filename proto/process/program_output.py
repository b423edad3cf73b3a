"""Runs a program that an operator has named, for what it prints."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
from collections.abc import Sequence
from pathlib import Path

import trio

_END_S_MAX = 30.0  # after SIGKILL


async def output_of(argv: Sequence[str], given: bytes, output_bytes_max: int) -> bytes:
    """Its standard output, with `given` as its input. When cancelled, its process group is killed.

    Raises OSError, and ValueError with words that follow the program's name and quote none of its output."""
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
            with contextlib.suppress(trio.BrokenResourceError):  # it need not read
                await pipes.send_all(given)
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
