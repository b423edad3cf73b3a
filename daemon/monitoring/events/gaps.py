"""Gets from other voters the events that this one has missed, because it was down, is new, or has lost its file.

A gap is a range of store revisions whose events are missing from this voter's archive.
"""

from __future__ import annotations

import contextlib
import math

import grpc
import trio

from daemon.leader.context import VoterContext
from daemon.monitoring.events.archive import EventArchive
from daemon.node.errors import Refused
from proto import objects_pb2 as objects
from proto.events_pb2 import ReadEventsReply, ReadEventsRequest, RevisionRange
from proto.process.backoff import Backoff
from proto.process.grpc_trio import call

CALL_S_MAX = 5.0
CATCH_UP_S = 8.0  # time for the other voters to catch up; events that no voter has by then count as lost
RETRY_S_MIN = 1.0  # keep retrying: a voter that is down may be the only one that has the events
RETRY_S_MAX = 600.0


async def fill_gaps(voter: VoterContext, archive: EventArchive) -> None:
    """Fetches missing events from the other voters until cancelled."""
    backoff = Backoff(RETRY_S_MIN, RETRY_S_MAX)
    while True:
        archive.gap_opened = trio.Event()
        done = False
        with contextlib.suppress(Refused):
            replies_complete = [await _fill_from(voter, archive, node) for node in _other_voters(voter)]
            done = not await archive.gaps() or (all(replies_complete) and backoff.delay >= CATCH_UP_S)
        if not archive.gap_opened.is_set():
            archive.backfill_tried.set()
        with trio.move_on_after(math.inf if done else backoff.delay):
            await archive.gap_opened.wait()
        backoff.record(succeeded=archive.gap_opened.is_set())
        await trio.sleep(0 if not archive.backfill_tried.is_set() else RETRY_S_MIN)


def _other_voters(voter: VoterContext) -> list[objects.Node]:
    """Returns the other voters, the leader first."""
    status = voter.member.status()
    nodes = (voter.store.get(objects.Node, node_id) for node_id in status.voters if node_id != voter.identity.node_id)
    return sorted(
        filter(None, nodes), key=lambda node: (node.meta.id != status.leader_id, node.state != objects.NODE_STATE_READY)
    )


async def _fill_from(voter: VoterContext, archive: EventArchive, node: objects.Node) -> bool:
    """Fetches missing events from the node, and returns whether it sent all that it has."""
    try:
        while await _fill_some(voter, archive, node):
            pass
    except (grpc.aio.AioRpcError, ConnectionError):
        return False
    return True


async def _fill_some(voter: VoterContext, archive: EventArchive, node: objects.Node) -> bool:
    """Fetches one batch of missing events, and returns whether the node had any."""
    if not (gaps := await archive.gaps()):
        return False
    request = ReadEventsRequest(wanted=[RevisionRange(after=after, until=until) for after, until in gaps])
    reply: ReadEventsReply = await call(voter.host(node).ReadEvents(request, timeout=CALL_S_MAX))  # type: ignore[arg-type]
    span = reply.covered.after, reply.covered.until
    if not any(after <= span[0] < span[1] <= until for after, until in gaps):
        return False
    await archive.add(span, [((event.event.revision, event.position), event.event) for event in reply.events])
    return True
