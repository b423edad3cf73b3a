"""Merges the logs of several tasks by time, oldest or newest first."""

from __future__ import annotations

import heapq
import math
from collections.abc import Awaitable, Callable, Sequence

import trio

from proto import host_pb2 as host


class Source:
    """Buffers the next log lines of one task.

    Lines are taken in the order of their sort keys: their timestamps, negated for newest first.
    """

    def __init__(
        self,
        channel: trio.MemoryReceiveChannel[host.LogChunk],
        answer_s_max: float,
        timeout_chunk: host.LogChunk | None,
        newest_first: bool,
    ) -> None:
        """`timeout_chunk` is the chunk that ends this log if its host does not answer in time."""
        self._channel = channel
        self._answer_s_max = answer_s_max
        self._timeout_chunk = timeout_chunk
        self._sign = -1 if newest_first else 1
        self._chunk = host.LogChunk()
        self._index = 0
        self._scanned_key = -math.inf  # the key that the host's search has reached; no later line has a lower one
        self._ended = False

    @property
    def key(self) -> float:
        """Returns the sort key of the next line, or of the position that a search has reached without a match."""
        return self._next_group()[1] if self.has_lines else self._scanned_key

    @property
    def has_lines(self) -> bool:
        return self._index < len(self._chunk.lines)

    async def fill(self) -> bool:
        """Receives the next chunk if no line is buffered. Returns False at the end of the log."""
        if self.has_lines or self._ended:
            return self.has_lines
        chunk = self._timeout_chunk
        self._ended = True
        with trio.move_on_after(self._answer_s_max):
            try:
                chunk = await self._channel.receive()
                self._ended = False
            except trio.EndOfChannel:
                return False
        if self._ended:
            self._channel.close()
        if chunk is None:
            return False
        self._chunk = chunk
        self._index = 0
        if chunk.scanned_unix_ns:
            self._scanned_key = self._sign * chunk.scanned_unix_ns
        return True

    def take(self, until: float) -> host.LogChunk:
        """Removes and returns the lines up to the key `until`, at least one."""
        start = self._index
        chunk = self._chunk
        while self.has_lines:
            end, key = self._next_group()
            if key > until and self._index > start:
                break
            self._index = end
        result = host.LogChunk(lines=chunk.lines[start : self._index])
        for name in ("task_id", "task_name", "app", "node", "searched", "incomplete", "task_ended"):
            setattr(result, name, getattr(chunk, name))
        return result

    def _next_group(self) -> tuple[int, float]:
        """Returns the end index and key of the next group of lines that must stay together.

        In newest-first order, a match stays with its context lines. Fairway's own notices have no time and count as
        newest, so a reader that stops after the first matches has seen them.
        """
        lines = self._chunk.lines
        end = self._index + 1
        unix_ns = lines[self._index].unix_ns
        if self._sign < 0 and lines[self._index].begins_group:
            while end < len(lines) and not lines[end].begins_group:
                end += 1
            unix_ns = max((line.unix_ns for line in lines[self._index : end] if not line.context), default=unix_ns)
        return end, self._sign * (unix_ns or math.inf)


async def merge(sources: Sequence[Source], send: Callable[[host.LogChunk], Awaitable[None]]) -> None:
    """Sends the lines of all sources in the order of their keys."""
    heap: list[tuple[float, int]] = []

    async def fill(index: int) -> None:
        if await sources[index].fill():
            heapq.heappush(heap, (sources[index].key, index))

    async with trio.open_nursery() as nursery:  # in parallel, so that timeouts of several hosts do not add up
        for index in range(len(sources)):
            nursery.start_soon(fill, index)
    while heap:
        _, index = heapq.heappop(heap)
        if sources[index].has_lines:
            await send(sources[index].take(heap[0][0] if heap else math.inf))
        await fill(index)
