"""Serves a search of one task's log on its host."""

from __future__ import annotations

import trio

from daemon.node.errors import Kind, Refused
from daemon.node.rpc.service import Send
from proto import host_pb2 as host
from runtime.logs.lines import LogLines
from runtime.logs.scan import Step
from runtime.logs.searching import Searches

LOG_LINES_MAX = 500  # in one message
LOG_BYTES_MAX = 64 << 10  # in one message; may be exceeded by one line, or by a match with its context lines
HEARTBEAT_S = 1.0  # heartbeat interval: distinguishes a queued search from a dead host


async def serve_search(searches: Searches, log: LogLines, request: host.ReadLogRequest, send: Send) -> None:
    """Streams the matches and the search's progress, so that matches of other tasks need not wait for its end."""
    lock = trio.Lock()

    async def send_lines(lines: list[host.LogLine], scanned_unix_ns: int = 0) -> None:
        async with lock:
            await send(
                host.LogChunk(task_id=request.task_id, lines=lines, searched=True, scanned_unix_ns=scanned_unix_ns)
            )

    async def send_matches(step: Step) -> None:
        lines: list[host.LogLine] = []
        size_bytes = 0
        for group in step.groups:
            lines += group
            size_bytes += sum(len(line.text) for line in group)
            if len(lines) >= LOG_LINES_MAX or size_bytes >= LOG_BYTES_MAX:
                await send_lines(lines)
                lines = []
                size_bytes = 0
        if lines or step.scanned_unix_ns:
            await send_lines(lines, step.scanned_unix_ns)

    async def keep_alive() -> None:
        while not await _wait_for_event(HEARTBEAT_S, finished):
            await send_lines([])

    finished = trio.Event()
    refused = None
    async with trio.open_nursery() as nursery:
        if not request.follow:
            nursery.start_soon(keep_alive)
        try:
            await searches.run(log, request.search, send_matches)
        except ValueError as error:
            refused = Refused(str(error))
        except OSError as error:
            refused = Refused(f"the log cannot be read: {error}", Kind.NOT_POSSIBLE)
        finished.set()
    if refused is not None:
        raise refused


async def _wait_for_event(wait_s: float, event: trio.Event) -> bool:
    with trio.move_on_after(wait_s):
        await event.wait()
    return event.is_set()
