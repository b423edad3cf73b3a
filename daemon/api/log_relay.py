"""What tasks wrote, from their hosts to an operator: all that there is in the order of its times, then what comes."""

from __future__ import annotations

import logging
import math
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

import grpc
import trio

from daemon import lookup
from daemon.access.limits import Meter
from daemon.context import VoterContext
from daemon.errors import Kind, Refused
from daemon.rpc.errors import refusal
from daemon.rpc.service import Send
from daemon.state.tasks import ended
from proto import control_pb2 as control
from proto import host_pb2 as host
from proto import objects_pb2 as objects
from proto.process import clock
from proto.process.grpc_trio import call
from proto.rules.log_place import LogPlace
from raft.store import Store

logger = logging.getLogger(__name__)

TASKS_MAX = 200
STREAMS_PER_TASK = 0.5  # of a limited caller's quota
FOLLOW_LOOK_S = 1.0
OUTAGE_SAID_S = 5.0  # a daemon that is only restarted is not worth a word
ANSWER_S_MAX = 10.0
FIRST_ANSWER_S_MAX = 2.0  # where what comes is waited for: a host that is silent holds up the others no longer
PassOn = Callable[[host.LogChunk], Awaitable[None]]


class LogRelay:
    """One request for logs; runs on any voter."""

    def __init__(
        self, context: VoterContext, store: Store, request: control.LogsRequest, send: Send, meter: Meter
    ) -> None:
        self._meter = meter
        self._context = context
        self._store = store
        self._request = request
        self._send = send
        self._lock = trio.Lock()
        self._places: dict[str, LogPlace] = {}  # by task, of what was merged and is to go on
        self._gone: list[objects.Task] = []  # tasks that have ended, and their logs are no more

    async def run(self) -> None:
        """Until all was sent. Raises Refused where a target is nothing."""
        names = dict.fromkeys(filter(None, (self._request.target, *self._request.targets)))
        if len(names) > TASKS_MAX:
            raise Refused(f"logs are read of at most {TASKS_MAX} apps, services or tasks at once")
        targets = [_target(self._store, name) for name in names]
        tasks = _tasks_of(self._store, targets)[-TASKS_MAX:]
        if self._request.follow:
            await self._follow(targets, tasks)
        else:
            await self._merge(tasks)

    async def _follow(self, targets: Sequence[_Target], tasks: list[objects.Task]) -> None:
        following: set[str] = set()
        tail_lines, revision = self._request.tail_lines, self._store.revision
        if len(tasks) > 1:
            over = {task.meta.id for task in tasks if ended(task)}
            await self._merge(tasks)
            following |= over
        async with trio.open_nursery() as nursery:
            while True:
                for task in tasks:
                    if task.meta.id not in following:
                        following.add(task.meta.id)
                        nursery.start_soon(partial(self._log, task, tail_lines, self._pass_on, follow=True))
                if 0 < self._request.until_unix_ms < clock.unix_ms():
                    return
                await trio.sleep(FOLLOW_LOOK_S)
                if revision == self._store.revision:
                    continue
                if not any(target.exists(self._store) for target in targets):
                    return
                # Tasks that replace the first ones are followed too, each from its first line.
                revision, tasks = self._store.revision, _tasks_of(self._store, targets)
                following &= {task.meta.id for task in tasks}
                tasks, tail_lines = tasks[-TASKS_MAX:], -1

    async def _pass_on(self, chunk: host.LogChunk) -> None:
        async with self._lock:
            await self._send(chunk)

    async def _merge(self, tasks: list[objects.Task]) -> None:
        """All that there is, in the order of time."""
        going_on = self._request.follow
        sources: list[_Source] = []
        async with trio.open_nursery() as nursery:
            for task in tasks:
                send, receive = trio.open_memory_channel[host.LogChunk](0)
                nursery.start_soon(self._feed, task, send)
                sources.append(_Source(task, receive, FIRST_ANSWER_S_MAX if going_on else ANSWER_S_MAX, going_on))
            for source in sources:
                await source.fill()
            while sources := [source for source in sources if source.chunk is not None]:
                first = min(sources, key=_Source.next_ns)
                until_ns = min((each.next_ns() for each in sources if each is not first), default=math.inf)
                taken = first.take(until_ns)
                if going_on:
                    self._note_place(taken)
                await self._send(taken)
                await first.fill()
            nursery.cancel_scope.cancel()
        if self._gone:
            logs = "the log of a task that has ended is" if len(self._gone) == 1 else "the logs of ended tasks are"
            await self._send(_note(self._gone[-1], f"{logs} gone: removed to free space, or with the host"))

    def _note_place(self, chunk: host.LogChunk) -> None:
        place = self._places.setdefault(chunk.task_id, LogPlace(of_tail=self._request.tail_lines > 0))
        for line in chunk.lines:
            if line.unix_ns:
                place.is_new(line)

    async def _feed(self, task: objects.Task, channel: trio.MemorySendChannel[host.LogChunk]) -> None:
        with suppress(trio.BrokenResourceError):  # its host answers after it was given up
            async with channel:
                await self._log(task, self._request.tail_lines, channel.send, follow=False)

    async def _log(self, task: objects.Task, tail_lines: int, pass_on: PassOn, *, follow: bool) -> None:
        """Until the log ends; where it is followed, over restarts of its host's daemon."""
        request = self._request
        place = self._places.pop(task.meta.id, None) or LogPlace(of_tail=tail_lines > 0)
        ask = host.ReadLogRequest(
            task_id=task.meta.id,
            follow=follow,
            tail_lines=tail_lines,
            since_unix_ms=request.since_unix_ms,
            until_unix_ms=request.until_unix_ms,
            stream=request.stream,
            share=self._meter.share,
        )
        lost_s, said = 0.0, False
        _go_on(ask, place, request.since_unix_ms)
        while True:
            refused, heard = await self._read(task, ask, place, pass_on)
            if refused is None:
                return
            logger.info("log of task %s: %s", task.meta.name, refused.message)
            known = self._store.get(objects.Task, task.meta.id)
            if not follow and self._is_gone(task, refused):
                self._gone.append(task)
                return
            if request.follow and not follow and not ended(task):
                return  # what keeps its log away is said when it is followed
            if not follow or refused.kind is not Kind.UNAVAILABLE or known is None or ended(known):
                await pass_on(_note(task, refused.message))
                return
            if heard:
                lost_s, said = 0.0, False
            elif lost_s >= OUTAGE_SAID_S and not said:
                await pass_on(_note(task, f"{refused.message}; the log goes on when its host answers again"))
                said = True
            await trio.sleep(FOLLOW_LOOK_S)
            lost_s += FOLLOW_LOOK_S
            _go_on(ask, place, request.since_unix_ms)

    def _is_gone(self, task: objects.Task, refused: Refused) -> bool:
        if not ended(task) or task.spec.container.logging.driver == objects.Logging.DRIVER_NONE:
            return False
        return refused.kind is Kind.NOT_FOUND or self._store.get(objects.Node, task.node_id) is None

    async def _read(
        self, task: objects.Task, ask: host.ReadLogRequest, place: LogPlace, pass_on: PassOn
    ) -> tuple[Refused | None, bool]:
        """Why it ended before its end, and whether there was an answer."""
        heard, held = False, ExitStack()
        try:
            if task.spec.container.logging.driver == objects.Logging.DRIVER_NONE:
                message = "nothing is kept of what it writes: its service's logging has the driver none"
                raise Refused(message, Kind.NOT_FOUND)
            node = self._context.node(task.node_id)
            held.enter_context(self._meter.holding(STREAMS_PER_TASK))
            await self._meter.pay()
            calling: Any = self._context.host(node).ReadLog(ask)
            held.callback(calling.cancel)
            while (chunk := await call(calling.read())) is not grpc.aio.EOF:
                heard = True
                lines = [line for line in chunk.lines if place.is_new(line)]
                if lines:
                    named = host.LogChunk(task_id=task.meta.id, task_name=task.meta.name, lines=lines)
                    named.app, named.node = task.app, node.meta.name
                    await pass_on(named)
        except Refused as refused:
            return refused, heard
        except grpc.aio.AioRpcError as error:
            return refusal(error, "the log ends here"), heard
        except ConnectionAbortedError as error:
            return Refused(f"the log ends here: {error}", Kind.UNAVAILABLE), heard
        finally:
            held.close()
        return None, heard


class _Source:
    """The lines of one task, the next ones at hand."""

    def __init__(
        self, task: objects.Task, channel: trio.MemoryReceiveChannel[host.LogChunk], answer_s_max: float, going_on: bool
    ) -> None:
        """`going_on`: the log is followed afterwards, so a host that does not answer is not its end."""
        self._task = task
        self._channel = channel
        self._answer_s_max = answer_s_max
        self._going_on = going_on
        self._place = 0
        self.chunk: host.LogChunk | None = None

    def next_ns(self) -> float:
        assert self.chunk is not None
        return self.chunk.lines[self._place].unix_ns or math.inf  # words of ours come last

    async def fill(self) -> None:
        """The chunk is None when no more comes."""
        if self.chunk is not None and self._place < len(self.chunk.lines):
            return
        self.chunk, self._place = None, 0
        with trio.move_on_after(self._answer_s_max) as waiting:
            try:
                self.chunk = await self._channel.receive()
            except trio.EndOfChannel:
                return
        if waiting.cancelled_caught:
            self._channel.close()
            self._channel = _closed()
            if not self._going_on:
                words = f"the log ends here: its host has not answered for {self._answer_s_max:.0f} s"
                self.chunk = _note(self._task, words)

    def take(self, until_ns: float) -> host.LogChunk:
        """The lines up to that time, at least one."""
        assert self.chunk is not None
        lines = self.chunk.lines
        end = self._place + 1
        while end < len(lines) and lines[end].unix_ns <= until_ns:
            end += 1
        taken = host.LogChunk(lines=lines[self._place : end])
        for name in ("task_id", "task_name", "app", "node"):
            setattr(taken, name, getattr(self.chunk, name))
        self._place = end
        return taken


def _go_on(ask: host.ReadLogRequest, place: LogPlace, since_unix_ms: int) -> None:
    """Asks for what follows that place, where something was read before."""
    if (read_unix_ms := place.begin_again()) is not None:
        ask.tail_lines, ask.since_unix_ms = -1, max(read_unix_ms, since_unix_ms)


def _closed() -> trio.MemoryReceiveChannel[host.LogChunk]:
    send, receive = trio.open_memory_channel[host.LogChunk](0)
    send.close()
    return receive


@dataclass(frozen=True)
class _Target:
    """What a name meant when the call began. Its tasks are then found by index, in those apps alone."""

    apps: Collection[tuple[str, str]]  # tenant and name
    services: Collection[str] = ()  # by name; empty: all
    has: Callable[[objects.Task], bool] | None = None  # where it names tasks

    def tasks(self, store: Store) -> list[objects.Task]:
        tasks = (task for app in self.apps for task in store.table(objects.Task).by("app", app))
        return list(filter(self.has, (each for each in tasks if not self.services or each.service in self.services)))

    def exists(self, store: Store) -> bool:
        if self.has is not None:
            return bool(self.tasks(store))
        if not self.services:
            return any(store.table(objects.App).unique("name", app) for app in self.apps)
        return any(
            store.table(objects.Service).unique("name", (*app, name)) for app in self.apps for name in self.services
        )


def _target(store: Store, name: str) -> _Target:
    """Of a task, service or app. Raises Refused."""
    try:
        tasks = lookup.find_tasks(store, name)
    except Refused as refused:
        if refused.kind is not Kind.NOT_FOUND or all(app.meta.name != name for app in store.table(objects.App)):
            raise
        return _Target([(lookup.find_app(store, name).meta.tenant, name)])
    apps, slot = {(task.meta.tenant, task.app) for task in tasks}, name.rpartition("/")[2]
    if tasks and tasks[0].meta.name == slot:
        return _Target(apps, has=lambda task: task.meta.name == slot)
    if tasks and tasks[0].meta.id.startswith(name) and name != tasks[0].service:
        return _Target(apps, has=lambda task: task.meta.id == tasks[0].meta.id)
    services = lookup.find_services(store, name)
    return _Target({(each.meta.tenant, each.app) for each in services}, {each.meta.name for each in services})


def _tasks_of(store: Store, targets: Sequence[_Target]) -> list[objects.Task]:
    """Those that have had a host, each once, the oldest first."""
    found = {task.meta.id: task for target in targets for task in target.tasks(store) if task.node_id}
    return sorted(found.values(), key=lambda task: (task.meta.created_unix_ms, task.slot, task.meta.id))


def _note(task: objects.Task, words: str) -> host.LogChunk:
    """To the operator, where the log should be: a line without a time."""
    line = host.LogLine(standard_error=True, text=f"fairway: {words}".encode())
    return host.LogChunk(task_id=task.meta.id, task_name=task.meta.name, app=task.app, lines=[line])
