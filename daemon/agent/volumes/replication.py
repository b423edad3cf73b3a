"""Keeps the copies of one volume up to date. Each copy has a sender of its own, so that none waits for another.

A *point* is a saved state of the volume. It is sent in full, or as the changes since a point that the copy has. A
`Role` is this host's handler of the volume.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass, field

import grpc
import trio

from daemon.agent.volumes.role import Role, format_error
from daemon.node.rpc.relay import host_method, relay, with_first
from proto.process import clock
from proto.process.background_loops import innermost
from proto.storage_pb2 import CopyHeader, ListPointsReply, VolumeCopy, WriteCopyRequest
from spec.volumes.storage import full_name, is_incremental
from storage.errors import StorageFailure
from storage.replica import COPY_PREFIX, point_prefix, taken_unix_ms
from storage.sent_points import SentPoints

logger = logging.getLogger(__name__)

CHUNK_BYTES = 1 << 20
CHUNKS_AHEAD_MAX = 2
ANSWER_S_MAX = 20.0
STALLED_S_MAX = 600.0  # timeout for each chunk, and for the receiver to write everything to disk
FAILURES_UNREPORTED_MAX = 2
BACK_OFF_S = 0.5
BACK_OFF_S_MAX = 5.0
REFUSED_PAUSE_FACTOR = 9  # the pause after a refusal, as a multiple of the transfer's duration
REFUSED_PAUSE_S_MAX = 600.0
_NO_ROOM = grpc.StatusCode.RESOURCE_EXHAUSTED
_NOT_POSSIBLE = grpc.StatusCode.FAILED_PRECONDITION


@dataclass(frozen=True)
class Point:
    name: str
    taken_unix_ms: int
    is_final: bool = False


@dataclass
class _Sender:
    status: VolumeCopy  # as reported to the leader
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    has: Point | None = None  # the newest point that the copy is known to have
    needs: set[str] | None = None  # points that its transfers send or use as their base; None: not known yet
    stored_unix_ms: int = 0  # the time of the copy's newest point, as last recorded by the cluster
    busy: bool = False
    failures: int = 0  # consecutive failures
    refusals: int = 0  # how many of the latest failures were refusals by the other host
    sending_since_s: float | None = None  # when the current attempt began to send
    out_of_space: bool = False  # the copy had no space for the changes beside its last point

    def pause_s(self, now_s: float) -> float:
        """Returns the delay before the next transfer.

        A host that keeps refusing a long transfer, for example for lack of space, must not keep both disks busy.
        """
        pause_s = min(BACK_OFF_S * self.failures, BACK_OFF_S_MAX)
        if self.refusals <= FAILURES_UNREPORTED_MAX or self.sending_since_s is None:
            return pause_s
        return max(pause_s, min(REFUSED_PAUSE_FACTOR * (now_s - self.sending_since_s), REFUSED_PAUSE_S_MAX))


class ReplicationSender:
    """Sends `newest` whenever the role signals a change."""

    def __init__(self, role: Role, readable: Callable[[], Awaitable[None]], nursery: trio.Nursery) -> None:
        """`readable` makes the points readable. It is called under the role's lock."""
        self.newest: Point | None = None
        self._sent_points: SentPoints | None = None
        self._role = role
        self._make_readable = readable
        self._nursery = nursery
        self._senders: dict[str, _Sender] = {}
        self._preexisting_points: set[str] | None = None  # points that existed before this sender was created

    async def read_sent(self) -> None:
        """Reads the record of which points this host has sent to which copy.

        Without a record, this host's data counts as newer than every copy.
        """
        volume = self._role.volume
        newest_unix_ms = max([clock.unix_ms(), *(copy.taken_unix_ms for copy in volume.copies)])
        first_point = point_prefix(volume.claim.number, newest_unix_ms + 1)
        self._sent_points = await trio.to_thread.run_sync(SentPoints, self._role.driver.folder, first_point)

    def follow(self, copies: Collection[VolumeCopy]) -> None:
        """Starts and stops senders, so that there is one for each of `copies`."""
        copies_by_id = {copy.id: copy for copy in copies}
        for copy_id in self._senders.keys() - copies_by_id.keys():
            self._senders[copy_id].scope.cancel()
        for copy_id in sorted(copies_by_id.keys() - self._senders.keys()):
            self._senders[copy_id] = _Sender(VolumeCopy(id=copy_id, node_id=copies_by_id[copy_id].node_id))
            self._nursery.start_soon(self._run, self._senders[copy_id])
        for copy_id, copy in copies_by_id.items():
            sender = self._senders[copy_id]
            if copy.taken_unix_ms < sender.stored_unix_ms:  # the copy's host has lost data
                sender.has = None
                sender.status.taken_unix_ms = 0
                self._role.changed.set()
            sender.stored_unix_ms = copy.taken_unix_ms
            if (
                self._sent_points is not None
                and sender.has is None
                and (node := self._role.host.view.node(copy.node_id))
            ):
                sender.status.ahead = copy.taken_unix_ms > taken_unix_ms(self._sent_points.newest(node.meta.name))

    def try_again(self) -> None:
        """Forgets failures: the target of a move may just have come back from a reboot."""
        for sender in self._senders.values():
            if sender.failures:
                sender.failures = 0
                sender.refusals = 0
                sender.status.problem = ""
                self._role.changed.set()

    @property
    def busy(self) -> bool:
        return any(sender.busy for sender in self._senders.values())

    def copies(self, clean: bool) -> list[VolumeCopy]:
        """Returns the status of each copy. `clean` means that nothing was written since the newest point."""
        for sender in self._senders.values():
            sender.status.current = clean and sender.has is not None and sender.has == self.newest
        return [sender.status for sender in self._senders.values()]

    async def prune(self) -> None:
        """Deletes the points that no copy needs as the base of its next transfer."""
        driver = self._role.driver
        points = await driver.points()
        if self._preexisting_points is None:
            self._preexisting_points = {*points}
        self._role.note_snapshots(points)
        needed_points = {
            *self._role.report.unknown_snapshots,
            *(snapshot.id for snapshot in self._role.volume.snapshots),
        }
        needed_points |= self._role.pinned
        for sender in self._senders.values():
            needed_points |= self._preexisting_points if sender.needs is None else sender.needs
        await driver.keep_points(needed_points | ({self.newest.name} if self.newest else set()))

    async def _run(self, sender: _Sender) -> None:
        role = self._role
        with sender.scope:
            while True:
                while self.newest in (None, sender.has):
                    await role.changed.next.wait()
                sender.sending_since_s = None
                try:
                    if await self._update(sender):
                        sender.failures = 0
                        sender.refusals = 0
                        sender.status.problem = ""
                        sender.out_of_space = False
                # also catches an error that is grouped with the cancellation of this sender
                except* Exception as errors:
                    error = innermost(errors)
                    sender.failures += 1
                    code = error.code() if isinstance(error, grpc.aio.AioRpcError) else None
                    sender.out_of_space = code == _NO_ROOM
                    sender.refusals = sender.refusals + 1 if code in (_NO_ROOM, _NOT_POSSIBLE) else 0
                    if sender.failures > FAILURES_UNREPORTED_MAX and not sender.status.problem:
                        sender.status.problem = format_error(error)
                        logger.warning("volume %s cannot be copied: %s", full_name(role.volume), sender.status.problem)
                sender.busy = False
                role.changed.set()
                with trio.move_on_after(sender.pause_s(trio.current_time())):
                    while sender.failures:
                        await role.changed.next.wait()
        del self._senders[sender.status.id]
        role.changed.set()

    async def _update(self, sender: _Sender) -> bool:
        """Sends the newest point and the missing snapshots to a copy. Returns False if there was no point to send."""
        role = self._role
        node = role.host.view.node(sender.status.node_id)
        if node is None:
            raise StorageFailure("its host is not in the cluster")
        if role.host.is_copy():
            raise StorageFailure("another machine has this host's key, and keeps the copies")
        channel = role.host.peers.channel(node.meta.id, node.address, node.api_port)
        request = self._header()
        request.sent = self._sent_points.newest(node.meta.name) if self._sent_points is not None else ""
        remote: ListPointsReply = await relay(channel, host_method("ListPoints"), request, timeout=ANSWER_S_MAX)
        async with role.lock:
            if (point := self.newest) is None:
                return False
            sender.busy = True
            await self._make_readable()
            local_points = {*await role.driver.points()}
            if is_incremental(role.volume.storage) and point.name not in local_points:
                self.newest = None  # the point was lost, and the role takes another
                return False
            common_points = [name for name in local_points.intersection(remote.points) if name.startswith(COPY_PREFIX)]
            parent = max((name for name in common_points if name != point.name and not sender.out_of_space), default="")
            sender.needs = {parent, point.name}
        remote_points = {*remote.points}
        if remote.newest != point.name:
            if self._sent_points is not None:
                await trio.to_thread.run_sync(self._sent_points.note, node.meta.name, point.name)
            await self._send(sender, channel, self._header(point.name, parent))
            remote_points = remote_points if parent else set()
        sender.needs = {point.name}
        sender.status.taken_unix_ms = point.taken_unix_ms
        for snapshot in role.volume.snapshots:
            if snapshot.id in local_points - remote_points and not snapshot.discard:
                await self._send(sender, channel, self._header(snapshot.id, point.name, snapshot=True))
        sender.has = point
        sender.status.ahead = False
        return True

    def _header(self, point: str = "", parent: str = "", snapshot: bool = False) -> CopyHeader:
        role = self._role
        return CopyHeader(volume_id=role.id, claim=role.report.claim, point=point, parent=parent, snapshot=snapshot)

    async def _send(self, sender: _Sender, channel: grpc.aio.Channel, header: CopyHeader) -> None:
        send_channel, receive_channel = trio.open_memory_channel[WriteCopyRequest | None](CHUNKS_AHEAD_MAX)

        async def read(stalled: trio.CancelScope) -> None:
            async with self._role.driver.sending(header.point, header.parent) as program:
                while data := await program.receive_some(CHUNK_BYTES):
                    await send_channel.send(WriteCopyRequest(data=bytes(data)))
                    stalled.relative_deadline = STALLED_S_MAX
            # only after the program that produces the stream has succeeded
            await send_channel.send(WriteCopyRequest(end=True))
            await send_channel.send(None)

        try:
            with trio.move_on_after(STALLED_S_MAX) as stalled:
                async with self._role.host.transfers, trio.open_nursery() as nursery:
                    sender.sending_since_s = trio.current_time()
                    nursery.start_soon(read, stalled)
                    await relay(
                        channel,
                        host_method("WriteCopy"),
                        with_first(WriteCopyRequest(start=header), receive_channel.receive),
                    )
        except ExceptionGroup as group:
            raise group.exceptions[0] from None
        if stalled.cancelled_caught:
            raise StorageFailure(f"the transfer made no progress for {STALLED_S_MAX:.0f} s")
