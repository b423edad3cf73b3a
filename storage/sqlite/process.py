"""Runs the confined process of worker.py."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Awaitable, Callable, Collection
from pathlib import Path
from typing import Any

import trio

from proto.process.child_program import python_command
from storage.errors import StorageFailure

PROBLEM_CHARACTERS_MAX = 200

RunWorker = Callable[[str, Path, Path, list[Any], Collection[int]], Awaitable[list[str]]]


async def run_worker(
    action: str, folder: Path, source: Path, request: list[Any], descriptors: Collection[int]
) -> list[str]:
    """Returns the problem of each database, or "". The paths are absolute. Raises StorageFailure or OSError."""
    process = subprocess.Popen(  # noqa: ASYNC220 the thread that starts it must outlive it, for PR_SET_PDEATHSIG
        python_command("fairway-sqlite", "storage.sqlite.worker", action, str(folder), str(source)),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        pass_fds=descriptors,
        env={},
    )
    try:
        data = json.dumps(request).encode()
        output, errors = await trio.to_thread.run_sync(process.communicate, data, abandon_on_cancel=True)
    finally:
        process.kill()
    if process.returncode:
        cause = errors.decode(errors="replace").strip().rpartition("\n")[2] or f"exit code {process.returncode}"
        raise StorageFailure(f"the process for SQLite has failed: {cause[:PROBLEM_CHARACTERS_MAX]}")
    return [str(problem)[:PROBLEM_CHARACTERS_MAX] for problem in json.loads(output)]
