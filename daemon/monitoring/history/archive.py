"""Stores this host's usage history and the summaries that other hosts replicate to it. File access runs in a thread.

A summary is another host's history at a lower resolution. A tick is the 15-second unit of time, a span is a range of
ticks, and a line holds the time series of one host, service, slot, route or volume.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

import trio

from daemon.monitoring.history.encoding import pack, unpack, unpack_span
from daemon.monitoring.history.series import Lines, Span
from daemon.monitoring.history.store import LINES_MAX, OWN, SUMMARY, HistoryStore, LineFilter
from daemon.node.errors import Refused
from daemon.node.ids import is_id
from daemon.node.rpc.caller import Caller
from proto import history_pb2 as history

T = TypeVar("T")

SUMMARIES_MAX = 16
POINTS_MAX = 400_000  # per metric and reply


class Archive:
    """Owns the history files, and handles the two RPCs by which hosts read history and store summaries."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._local_store = HistoryStore(folder / "own.sqlite", OWN)
        self._summaries: dict[str, HistoryStore] | None = None  # by node id; least recently written first
        self._lock = trio.Lock()

    async def close_on_cancel(self) -> None:
        """Closes the files when cancelled. Their locks could otherwise block a later Archive in this process."""
        try:
            await trio.sleep_forever()
        finally:
            with trio.CancelScope(shield=True):
                await self._in_thread(self._close)

    def _close(self) -> None:
        for store in (self._local_store, *(self._summaries or {}).values()):
            store.close()

    async def with_local_store(self, work: Callable[[HistoryStore], T]) -> T:
        return await self._in_thread(lambda: work(self._local_store))

    async def write(self, span: Span, lines: Lines) -> None:
        await self._in_thread(lambda: self._local_store.write(span, lines))

    async def read_host_history(
        self, request: history.ReadHostHistoryRequest, _caller: Caller
    ) -> history.ReadHostHistoryReply:
        try:
            return await self._in_thread(lambda: self._read(request))
        except ValueError as error:
            raise Refused(f"history cannot be read: {error}") from error

    async def keep_summary(self, request: history.KeepSummaryRequest, caller: Caller) -> history.KeepSummaryReply:
        """Extends the calling host's summary. A host can write only its own."""
        node_id = caller.peer.name if caller.peer is not None else ""
        if not is_id(node_id):
            raise Refused("only hosts have summaries")
        try:
            return history.KeepSummaryReply(
                until_tick=await self._in_thread(lambda: self._extend_summary(node_id, request))
            )
        except ValueError as error:
            raise Refused(f"the summary cannot be kept: {error}") from error

    async def _in_thread(self, work: Callable[[], T]) -> T:
        async with self._lock:
            return await trio.to_thread.run_sync(work)

    def _read(self, request: history.ReadHostHistoryRequest) -> history.ReadHostHistoryReply:
        span = unpack_span(request.span)
        summaries = self._load_summaries()
        lines_max = min(request.lines_max, POINTS_MAX // span.cells)
        owner_ids, parts, metrics = map(frozenset, (request.owner_ids, request.parts, request.metrics))
        line_filter = LineFilter(request.kind, owner_ids, parts, metrics, lines_max, request.until_tick)
        store = summaries.get(request.summary_of) if request.summary_of else self._local_store
        lines, truncated = store.read(span, line_filter) if store is not None else ({}, False)
        reply = history.ReadHostHistoryReply(extract=pack(span, lines), truncated=truncated)
        if not request.summary_of:
            for node_id, summary in summaries.items():
                if summary.has_any(span, line_filter):
                    reply.summaries[node_id] = summary.until_tick()
        return reply

    def _extend_summary(self, node_id: str, request: history.KeepSummaryRequest) -> int:
        summaries = self._load_summaries()
        summary = summaries.pop(node_id) if node_id in summaries else self._summary_of(node_id)
        summaries[node_id] = summary
        while len(summaries) > SUMMARIES_MAX:
            summaries.pop(next(iter(summaries))).delete()
        if request.follows_tick == summary.until_tick():
            summary.write(*unpack(request.extract, LINES_MAX))
        return summary.until_tick()

    def _load_summaries(self) -> dict[str, HistoryStore]:
        if self._summaries is None:
            self._summaries = {}
            with contextlib.suppress(OSError):
                for path in sorted(self._folder.glob("summaries/*.sqlite"), key=lambda path: path.stat().st_mtime):
                    self._summaries[path.stem] = self._summary_of(path.stem)
        return self._summaries

    def _summary_of(self, node_id: str) -> HistoryStore:
        return HistoryStore(self._folder / "summaries" / f"{node_id}.sqlite", SUMMARY)
