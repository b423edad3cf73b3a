"""Keeps the copies of one volume up to date. Each copy has a sender of its own, so that none waits for another."""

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
STALLED_S_MAX = 600.0  # without a chunk, or until the receiver has written all to disk
FAILURES_UNREPORTED_MAX = 2
BACK_OFF_S = 0.5
BACK_OFF_S_MAX = 5.0
REFUSED_PAUSE_FACTOR = 9  # times the duration of the transfer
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
    told: VolumeCopy
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    has: Point | None = None
    needs: set[str] | None = None  # points that it builds on or sends; None: not known yet
    stored_unix_ms: int = 0  # the copy's age, as the cluster had it last
    busy: bool = False
    failures: int = 0  # in a row
    refusals: int = 0  # the latest of those failures that were refusals of the other host
    sending_since_s: float | None = None  # in this attempt
    out_of_space: bool = False  # the copy had no room for the changes beside its last point

    def pause_s(self, now_s: float) -> float:
        """Returns the delay before the next transfer.

        A host that keeps refusing a long transfer, as for lack of room, must not keep both disks busy.
        """
        pause_s = min(BACK_OFF_S * self.failures, BACK_OFF_S_MAX)
        if self.refusals <= FAILURES_UNREPORTED_MAX or self.sending_since_s is None:
            return pause_s
        return max(pause_s, min(REFUSED_PAUSE_FACTOR * (now_s - self.sending_since_s), REFUSED_PAUSE_S_MAX))


class ReplicationSender:
    """Sends `newest` whenever the role signals a change."""

    def __init__(self, role: Role, readable: Callable[[], Awaitable[None]], nursery: trio.Nursery) -> None:
        """Takes `readable`, which makes the points readable and is called under the role's lock."""
        self.newest: Point | None = None
        self._sent: SentPoints | None = None
        self._role = role
        self._readable = readable
        self._nursery = nursery
        self._senders: dict[str, _Sender] = {}
        self._inherited: set[str] | None = None  # points from before this role

    async def read_sent(self) -> None:
        """Reads which points the volume's data have sent. Data without a record count as the newest."""
        volume = self._role.volume
        newest_unix_ms = max([clock.unix_ms(), *(copy.taken_unix_ms for copy in volume.copies)])
        first = point_prefix(volume.claim.number, newest_unix_ms + 1)
        self._sent = await trio.to_thread.run_sync(SentPoints, self._role.driver.folder, first)

    def follow(self, copies: Collection[VolumeCopy]) -> None:
        wanted = {copy.id: copy for copy in copies}
        for copy_id in self._senders.keys() - wanted.keys():
            self._senders[copy_id].scope.cancel()
        for copy_id in sorted(wanted.keys() - self._senders.keys()):
            self._senders[copy_id] = _Sender(VolumeCopy(id=copy_id, node_id=wanted[copy_id].node_id))
            self._nursery.start_soon(self._run, self._senders[copy_id])
        for copy_id, copy in wanted.items():
            sender = self._senders[copy_id]
            if copy.taken_unix_ms < sender.stored_unix_ms:  # its host has lost it
                sender.has = None
                sender.told.taken_unix_ms = 0
                self._role.changed.set()
            sender.stored_unix_ms = copy.taken_unix_ms
            if self._sent is not None and sender.has is None and (node := self._role.host.view.node(copy.node_id)):
                sender.told.ahead = copy.taken_unix_ms > taken_unix_ms(self._sent.newest(node.meta.name))

    def try_again(self) -> None:
        """Forgets failures: the target of a move may just have come back from a reboot."""
        for sender in self._senders.values():
            if sender.failures:
                sender.failures = 0
                sender.refusals = 0
                sender.told.problem = ""
                self._role.changed.set()

    @property
    def busy(self) -> bool:
        return any(sender.busy for sender in self._senders.values())

    def copies(self, clean: bool) -> list[VolumeCopy]:
        """Returns the status of each copy. `clean` means that nothing was written since the newest point."""
        for sender in self._senders.values():
            sender.told.current = clean and sender.has is not None and sender.has == self.newest
        return [sender.told for sender in self._senders.values()]

    async def prune(self) -> None:
        """Deletes the points that no copy builds on."""
        driver = self._role.driver
        points = await driver.points()
        if self._inherited is None:
            self._inherited = {*points}
        self._role.note_snapshots(points)
        kept = {*self._role.report.unknown_snapshots, *(snapshot.id for snapshot in self._role.volume.snapshots)}
        kept |= self._role.pinned
        for sender in self._senders.values():
            kept |= self._inherited if sender.needs is None else sender.needs
        await driver.keep_points(kept | ({self.newest.name} if self.newest else set()))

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
                        sender.told.problem = ""
                        sender.out_of_space = False
                except* Exception as errors:  # also one that comes in a group with the cancellation of this sender
                    error = innermost(errors)
                    sender.failures += 1
                    code = error.code() if isinstance(error, grpc.aio.AioRpcError) else None
                    sender.out_of_space = code == _NO_ROOM
                    sender.refusals = sender.refusals + 1 if code in (_NO_ROOM, _NOT_POSSIBLE) else 0
                    if sender.failures > FAILURES_UNREPORTED_MAX and not sender.told.problem:
                        sender.told.problem = format_error(error)
                        logger.warning("volume %s cannot be copied: %s", full_name(role.volume), sender.told.problem)
                sender.busy = False
                role.changed.set()
                with trio.move_on_after(sender.pause_s(trio.current_time())):
                    while sender.failures:
                        await role.changed.next.wait()
        del self._senders[sender.told.id]
        role.changed.set()

    async def _update(self, sender: _Sender) -> bool:
        """Returns False if there was no point to send."""
        role = self._role
        node = role.host.view.node(sender.told.node_id)
        if node is None:
            raise StorageFailure("its host is not in the cluster")
        if role.host.is_copy():
            raise StorageFailure("another machine has this host's key, and keeps the copies")
        channel = role.host.peers.channel(node.meta.id, node.address, node.api_port)
        asked = self._header()
        asked.sent = self._sent.newest(node.meta.name) if self._sent is not None else ""
        there: ListPointsReply = await relay(channel, host_method("ListPoints"), asked, timeout=ANSWER_S_MAX)
        async with role.lock:
            if (point := self.newest) is None:
                return False
            sender.busy = True
            await self._readable()
            here = {*await role.driver.points()}
            if is_incremental(role.volume.storage) and point.name not in here:
                self.newest = None  # it was lost, and the role makes another
                return False
            common = [name for name in here.intersection(there.points) if name.startswith(COPY_PREFIX)]
            parent = max((name for name in common if name != point.name and not sender.out_of_space), default="")
            sender.needs = {parent, point.name}
        has = {*there.points}
        if there.newest != point.name:
            if self._sent is not None:
                await trio.to_thread.run_sync(self._sent.note, node.meta.name, point.name)
            await self._send(sender, channel, self._header(point.name, parent))
            has = has if parent else set()
        sender.needs = {point.name}
        sender.told.taken_unix_ms = point.taken_unix_ms
        for snapshot in role.volume.snapshots:
            if snapshot.id in here - has and not snapshot.discard:
                await self._send(sender, channel, self._header(snapshot.id, point.name, snapshot=True))
        sender.has = point
        sender.told.ahead = False
        return True

    def _header(self, point: str = "", parent: str = "", snapshot: bool = False) -> CopyHeader:
        role = self._role
        return CopyHeader(volume_id=role.id, claim=role.report.claim, point=point, parent=parent, snapshot=snapshot)

    async def _send(self, sender: _Sender, channel: grpc.aio.Channel, header: CopyHeader) -> None:
        put, get = trio.open_memory_channel[WriteCopyRequest | None](CHUNKS_AHEAD_MAX)

        async def read(stalled: trio.CancelScope) -> None:
            async with self._role.driver.sending(header.point, header.parent) as program:
                while data := await program.receive_some(CHUNK_BYTES):
                    await put.send(WriteCopyRequest(data=bytes(data)))
                    stalled.relative_deadline = STALLED_S_MAX
            await put.send(WriteCopyRequest(end=True))  # only now: the program has succeeded
            await put.send(None)

        try:
            with trio.move_on_after(STALLED_S_MAX) as stalled:
                async with self._role.host.transfers, trio.open_nursery() as nursery:
                    sender.sending_since_s = trio.current_time()
                    nursery.start_soon(read, stalled)
                    await relay(
                        channel, host_method("WriteCopy"), with_first(WriteCopyRequest(start=header), get.receive)
                    )
        except ExceptionGroup as group:
            raise group.exceptions[0] from None
        if stalled.cancelled_caught:
            raise StorageFailure(f"the transfer made no progress for {STALLED_S_MAX:.0f} s")
