"""Serves the cluster events that another voter's archive lacks.

A request lists the `wanted` ranges of store revisions. The reply says which range it has `covered`: the newest part of
them that this voter has.
"""

from __future__ import annotations

from daemon.monitoring.events.archive import EventArchive
from daemon.node.errors import Kind, Refused
from daemon.node.rpc.caller import Caller
from proto.events_pb2 import ReadEventsReply, ReadEventsRequest


class EventsApi:
    def __init__(self, archive: EventArchive | None) -> None:
        self._archive = archive

    async def read_events(self, request: ReadEventsRequest, _caller: Caller) -> ReadEventsReply:
        if self._archive is None:
            raise Refused("this host is not a voter", Kind.NOT_POSSIBLE)
        reply = ReadEventsReply()
        if result := await self._archive.newest_of(
            [(revision_range.after, revision_range.until) for revision_range in request.wanted]
        ):
            (reply.covered.after, reply.covered.until), events = result
            for (_, position), event in events:
                reply.events.add(position=position, event=event)
        return reply
