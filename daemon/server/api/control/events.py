"""Implements the control API's event stream."""

from __future__ import annotations

import math

import trio

from daemon.access.call import Call
from daemon.access.history import may_see_event
from daemon.monitoring.events.archive import EventArchive
from daemon.monitoring.events.filter import EventFilter, EventPosition
from daemon.monitoring.events.log import EVENTS_MAX
from daemon.monitoring.summaries.histories import events_of_caller, newest_events
from daemon.node.rpc.service import Send
from proto.control_pb2 import ListEventsRequest
from proto.process import clock

_LAST_POSITION = 1 << 32  # sorts after the position of every event within one store revision


class ControlEvents:
    """Runs on the leader."""

    def __init__(self, archive: EventArchive) -> None:
        self._archive = archive

    async def list_events(self, request: ListEventsRequest, call: Call, send: Send) -> None:
        archive = self._archive
        until_unix_ms = request.until_unix_ms
        event_filter = EventFilter(app=request.app, since_unix_ms=request.since_unix_ms, until_unix_ms=until_unix_ms)
        await archive.catch_up()
        start: EventPosition | None = None
        if not request.since_unix_ms:
            start = archive.revision, _LAST_POSITION
            recent_events, _ = await newest_events(
                archive, call.store, call.access_now(), event_filter, EVENTS_MAX, start
            )
            for _, event in reversed(recent_events):
                await send(event)
        while request.since_unix_ms or request.follow:
            changed = archive.changed.next
            revision = archive.revision
            events, next_position = await archive.read(
                events_of_caller(call.access_now(), event_filter), start, archive.READ_MAX
            )
            access = call.access_now()
            for position, event in events:
                start = position
                if may_see_event(call.store, access, event):
                    await send(event)
            if next_position is not None:
                start = next_position
                await call.meter.pay()  # waits as long as the caller's rate limit requires
                continue
            remaining_s = (until_unix_ms - clock.unix_ms()) / 1000 if until_unix_ms > 0 else math.inf
            if not request.follow or remaining_s < 0:
                return
            start = max(start or (0, 0), (revision, _LAST_POSITION))
            with trio.move_on_after(remaining_s + 0.001):
                await changed.wait()
            await archive.catch_up()
