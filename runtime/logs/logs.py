"""Collects the output of this host's tasks from FIFOs into rotated files, and serves it to readers.

The shim holds both ends of each FIFO while the process has it open. A daemon restart therefore neither breaks the
writer nor loses buffered output, and `attach` resumes where reading stopped. If a process exits while the daemon is
down, buffered output is lost unless a FifoKeeper holds the FIFO open (runtime/containerd/fifos.py).

A *tap* is a channel of live output for an attached client. *Shipping* sends a log to an external receiver, such as
syslog. A *note* is a message from Fairway in a task's log.
"""

from __future__ import annotations

import logging
import shutil
import socket
from collections.abc import Callable, Container, Sequence
from pathlib import Path

import trio

from runtime.containerd import fifos as fifo
from runtime.containerd.fifos import FifoKeeper, NoKeeper
from runtime.errors import NotFound
from runtime.logs import files as log_files
from runtime.logs import ids as log_ids
from runtime.logs import receivers as log_receiver
from runtime.logs.choice import ALL, LogChoice
from runtime.logs.intake import TAKE_BYTES_MAX, path_of
from runtime.logs.lines import LogLines
from runtime.logs.live import STREAMS, LiveLog, Output
from runtime.logs.policy import LogPolicy, default_policy
from runtime.logs.read_pace import ReadPace
from runtime.logs.rounds import Rounds
from runtime.logs.shipping import LogShipping, Shipment
from runtime.model import ContainerRequest, RuntimeSettings

log = logging.getLogger(__name__)

WRITER_THREADS_MAX = 2
DRAIN_WAIT_MS_MAX = 2_000
OUTPUT_NAMES = {"out": "stdout", "err": "stderr"}
TAP_CHUNKS_MAX = 16  # buffered per tap
TAP_STALL_S_MAX = 30.0
OBSERVER_STALL_S_MAX = 2.0  # replaces TAP_STALL_S_MAX for a client that must not hold up the task


class TaskLogs:
    """Manages all task logs. `nursery` must outlive every attached container."""

    def __init__(self, settings: RuntimeSettings, nursery: trio.Nursery, keeper: FifoKeeper | None = None) -> None:
        self._settings = settings
        self._keeper = keeper or NoKeeper()
        self._nursery = nursery
        self._live: dict[str, LiveLog] = {}
        self._held: dict[str, trio.Event] = {}  # by task id, see `hold`; set when a container starts writing
        self._ended_containers: set[str] = set()  # containers whose output has ended
        self._limiter = trio.CapacityLimiter(WRITER_THREADS_MAX)
        self._archivers = trio.CapacityLimiter(1)
        self._dropped_lines_of_ended_logs = 0
        self._shipping_resumed = False
        self.shipping = LogShipping(nursery, self.change_of, self._note)
        self.read_pace = ReadPace()
        self._batch_reader = Rounds(self._limiter)
        nursery.start_soon(self._batch_reader.run)

    @property
    def left_out_lines(self) -> int:
        """Returns how many lines rate limits have dropped since the daemon started."""
        return self._dropped_lines_of_ended_logs + sum(live.left_out_lines for live in self._live.values())

    def folder(self, task_id: str) -> Path:
        return self._settings.log_folder / log_ids.task_of(task_id)

    def hold(self, task_id: str) -> None:
        """Makes readers that follow the log wait for the task's next container, instead of ending with the last one."""
        self._held.setdefault(task_id, trio.Event())

    def release(self, task_id: str) -> None:
        """Undoes `hold`."""
        if (hold := self._held.pop(task_id, None)) is not None:
            hold.set()

    def fifo_paths(self, task_id: str, tty: bool) -> tuple[Path, Path | None]:
        """Returns the FIFOs for standard output and standard error. A terminal has only the first."""
        base = self._settings.run_folder / "io" / task_id
        return base / "out", None if tty else base / "err"

    def stdin_path(self, task_id: str) -> Path:
        """Returns the path of the FIFO for standard input, which may not exist."""
        return self._settings.run_folder / "io" / task_id / "in"

    def make_stdin(self, task_id: str) -> str:
        """Creates the FIFO for standard input. It stays open because the shim holds its writing end."""
        path = self.stdin_path(task_id)
        fifo.make(path)
        return str(path)

    def tap(self, task_id: str, stall_s_max: float = TAP_STALL_S_MAX) -> Output:
        """Returns a channel of the task's live output, to be released with `untap`.

        A slow reader holds up the task for at most `stall_s_max` and is then disconnected. Raises NotFound if the task
        is not attached.
        """
        live = self._live.get(task_id)
        if live is None:
            raise NotFound(f"task {task_id} writes nothing")
        send, receive = trio.open_memory_channel[tuple[str, bytes]](TAP_CHUNKS_MAX)
        live.taps[receive] = (send, stall_s_max)
        return receive

    def untap(self, task_id: str, output: Output) -> None:
        """Closes a channel returned by `tap`. Is idempotent."""
        output.close()
        live = self._live.get(task_id)
        if live is not None and (tap := live.taps.pop(output, None)) is not None:
            tap[0].close()

    def attach(self, task_id: str, *, running: bool, tty: bool = False, policy: LogPolicy | None = None) -> None:
        """Starts reading the container's FIFOs until EOF, unless they are being read already.

        If it is not `running` yet, creates them (only one with `tty`) and waits for a writer. `policy` defaults to the
        host's limits. Raises OSError, as on a full disk.
        """
        if task_id not in self._live:
            streams = ("out",) if tty else STREAMS
            self._open(task_id, () if running else streams, policy, writers=True)

    def ship(self, request: ContainerRequest) -> None:
        """Starts sending an attached container's log to the receiver in its spec, if any. Raises OSError."""
        task_id = log_ids.task_of(request.id)
        if (receiver := log_receiver.from_request(request, task_id, socket.gethostname())) is not None:
            log_receiver.keep(self.folder(task_id), receiver)
            self.shipping.start_if_needed(task_id, self.folder(task_id))

    @property
    def shipments(self) -> Sequence[Shipment]:
        return self.shipping.shipments

    def is_sending(self, task_id: str) -> bool:
        """Returns whether the log may have lines that have not been delivered to its receiver yet."""
        return log_receiver.load_saved(self.folder(task_id)) is not None

    def recover(self, task_id: str, policy: LogPolicy | None = None) -> None:
        """Collects, once, the remaining output of a task that exited before this daemon saw it.

        That is its unfinished last line, and whatever the shim could not write because the pipe was full.
        """
        if task_id in self._live:
            self.expect_end(task_id)
        elif task_id not in self._ended_containers:
            journals = [path_of(self.folder(task_id), stream) for stream in STREAMS]
            if any(path.exists() for path in (*journals, self._settings.run_folder / "io" / task_id)):
                self._open(task_id, (), policy, writers=False)
            else:
                self._ended_containers.add(task_id)

    def _open(self, task_id: str, streams_to_create: Sequence[str], policy: LogPolicy | None, *, writers: bool) -> None:
        """Creates the FIFOs for the streams in `streams_to_create`, and starts reading all that exist."""
        policy = policy or default_policy(self._settings)
        readers: dict[str, fifo.FifoReader] = {}
        base = self._settings.run_folder / "io" / task_id
        try:
            for stream in STREAMS:
                if stream in streams_to_create:
                    fifo.make(base / stream)
                elif not (base / stream).exists():
                    continue
                readers[stream] = fifo.FifoReader(base / stream)
            live = LiveLog(self.folder(task_id), readers, policy, writers=writers)
        except OSError:
            for reader in readers.values():
                reader.close()
            raise
        for stream, reader in readers.items():
            self._keeper.keep(_keeper_name(task_id, stream), reader.file)
        self._live[task_id] = live
        if (hold := self._held.get(log_ids.task_of(task_id))) is not None:
            hold.set()
            self._held[log_ids.task_of(task_id)] = trio.Event()
        self.shipping.start_if_needed(log_ids.task_of(task_id), self.folder(task_id))
        self._archive_soon(task_id, live)  # an earlier daemon may have left uncompressed files
        self._nursery.start_soon(self._read_all, task_id, live)

    def expect_end(self, task_id: str) -> None:
        """Sets a deadline for draining an exited task's FIFOs.

        The log then ends even if the shim closed them before the daemon opened them.
        """
        live = self._live.get(task_id)
        if live is not None:
            deadline = trio.current_time() + DRAIN_WAIT_MS_MAX / 1000
            live.scope.deadline = min(live.scope.deadline, deadline)

    def settle(self, task_ids: Container[str]) -> None:
        """Releases the FIFOs of containers not in `task_ids`, and resumes an earlier daemon's log shipping."""
        for name in list(self._keeper.kept()):
            task_id = name.rpartition(".")[0]
            if task_id not in task_ids and task_id not in self._live:
                self._keeper.drop(name)
        if not self._shipping_resumed:
            self._shipping_resumed = True
            self._nursery.start_soon(self._resume_shipping)

    async def _resume_shipping(self) -> None:
        for task_id in await self.ids():
            self.shipping.start_if_needed(task_id, self.folder(task_id))

    async def detach(self, task_id: str, *, drain: bool = True) -> None:
        """Stops reading and removes the FIFOs. With `drain`, first waits briefly for EOF."""
        live = self._live.get(task_id)
        if live is not None:
            if drain:
                await self.ended(task_id)
            live.scope.cancel()
            await live.ended.wait()
        self._ended_containers.discard(task_id)
        for stream in STREAMS:
            self._keeper.drop(_keeper_name(task_id, stream))
        shutil.rmtree(self._settings.run_folder / "io" / task_id, ignore_errors=True)

    async def ended(self, task_id: str) -> None:
        """Waits up to DRAIN_WAIT_MS_MAX for the task's output to end."""
        live = self._live.get(task_id)
        if live is not None:
            with trio.move_on_after(DRAIN_WAIT_MS_MAX / 1000):
                await live.ended.wait()

    def read(self, task_id: str, follow: bool, choice: LogChoice = ALL) -> LogLines:
        """Returns the log's lines in order. With `follow`, they continue until the task ends.

        Raises NotFound if the task has no log on this host.
        """
        if not self.folder(task_id).is_dir():
            raise NotFound(f"task {task_id} has no log on this host")
        return LogLines(self.folder(task_id), follow, choice, lambda: self.change_of(task_id), self.read_pace)

    def change_of(self, task_id: str) -> trio.Event | None:
        """Returns an event that is set when the log grows or ends, or None if it has ended."""
        live = self._live.get(task_id)
        if live is None and (hold := self._held.get(task_id)) is not None:
            live_logs = (
                live_log for container_id, live_log in self._live.items() if log_ids.task_of(container_id) == task_id
            )
            return next((live_log.changed.next for live_log in live_logs), hold)
        return live.changed.next if live else None

    async def ids(self) -> Sequence[str]:
        """Returns the ids of the tasks that have a log."""
        return await trio.to_thread.run_sync(_folders, self._settings.log_folder, limiter=self._limiter)

    async def remove(self, task_id: str) -> None:
        """Removes the task's log, if it exists."""
        self.shipping.stop(task_id)
        await self.detach(task_id, drain=False)
        await trio.to_thread.run_sync(shutil.rmtree, self.folder(task_id), True, limiter=self._limiter)

    async def _read_all(self, task_id: str, live: LiveLog) -> None:
        try:
            with live.scope:
                async with trio.open_nursery() as nursery:
                    for stream in STREAMS:
                        nursery.start_soon(self._read_stream, task_id, live, stream, live.readers.get(stream))
        except* Exception as group:  # a failure in one task's log must not stop the other logs
            log.error("log of task %s stops: %s", task_id, group.exceptions[0])
        finally:
            self._live.pop(task_id, None)
            self._dropped_lines_of_ended_logs += live.left_out_lines
            self._ended_containers.add(task_id)
            live.close()
            live.ended.set()
            live.wake()

    async def _read_stream(self, task_id: str, live: LiveLog, stream: str, reader: fifo.FifoReader | None) -> None:
        if reader is None and live.writers:
            return  # a terminal has one stream only
        ended = False
        try:
            if path_of(self.folder(task_id), stream).exists():
                await self._write(task_id, live, live.load, stream)
            if reader is not None:
                await self._read_fifo(task_id, live, stream, reader)
            ended = True
        finally:
            # On shutdown, unread data stays in the FIFO for the next daemon.
            with trio.CancelScope(shield=True):
                if live.scope.cancel_called and reader is not None:
                    for _ in range(fifo.PIPE_SIZE_BYTES // TAKE_BYTES_MAX + 1):
                        if not await self._take(task_id, live, stream):
                            break
                if ended or live.scope.cancel_called:
                    await self._write(task_id, live, live.finish, stream)
                    self._keeper.drop(_keeper_name(task_id, stream))
                if reader is not None:
                    reader.close()

    async def _read_fifo(self, task_id: str, live: LiveLog, stream: str, reader: fifo.FifoReader) -> None:
        must_wait = live.writers  # reading before a writer connects would look like EOF
        is_first_read = True
        while True:
            if must_wait and live.taps:
                await reader.wait()
            elif must_wait and (
                chunk := await self._batch_reader.watch(live, stream, lambda: self._on_growth(task_id, live))
            ):
                await _send_to_taps(live, stream, chunk)
            data = await self._take(task_id, live, stream)
            # Stop at EOF. Without writers, also stop if the FIFO is empty from the start: it is merely held open.
            if data == b"" or (data is None and is_first_read and not live.writers):
                return
            # A FIFO opened without a writer never signals EOF to poll.
            must_wait = data is None or (live.writers and len(data) < TAKE_BYTES_MAX)
            is_first_read = False
            if data:
                await _send_to_taps(live, stream, data)

    async def _take(self, task_id: str, live: LiveLog, stream: str) -> bytes | None:
        """Logs and returns the FIFO's next data. Returns b"" at EOF, and None if the FIFO is empty."""
        try:
            async with live.lock:
                data = await trio.to_thread.run_sync(live.take, stream, limiter=self._limiter)
        except BlockingIOError:
            return None
        if data:
            self._on_growth(task_id, live)
        return data

    async def _write(self, task_id: str, live: LiveLog, write: Callable[[str], bool], stream: str) -> None:
        try:
            async with live.lock:
                grew = await trio.to_thread.run_sync(write, stream, limiter=self._limiter)
        except OSError as error:
            log.error("log of task %s loses a line: %s", task_id, error)
        else:
            if grew:
                self._on_growth(task_id, live)

    def _note(self, task_id: str, message: str) -> None:
        """Schedules a note for the task's log, if the log is still open."""
        for container_id, live in self._live.items():
            if log_ids.task_of(container_id) == task_id:
                self._nursery.start_soon(self._write, container_id, live, live.note, message)
                return

    def _on_growth(self, task_id: str, live: LiveLog) -> None:
        if live.files is not None and live.files.rotated:
            live.files.rotated = False
            self._archive_soon(task_id, live)
        live.wake()

    def _archive_soon(self, task_id: str, live: LiveLog) -> None:
        live.to_archive = live.compress
        if live.compress and not live.archiving:
            live.archiving = True
            self._nursery.start_soon(self._archive, task_id, live)

    async def _archive(self, task_id: str, live: LiveLog) -> None:
        """Compresses rotated files without blocking writes. A failure is retried at the next rotation."""
        try:
            while live.to_archive:
                live.to_archive = False
                await trio.to_thread.run_sync(
                    log_files.archive, self.folder(task_id), trio.from_thread.check_cancelled, limiter=self._archivers
                )
        except OSError as error:
            log.warning("log of task %s is not compressed: %s", task_id, error)
        finally:
            live.archiving = False


async def _send_to_taps(live: LiveLog, stream: str, data: bytes) -> None:
    """Sends data to the taps, dropping any that stall so that a dead client cannot block the task."""
    for output, (send, stall_s_max) in list(live.taps.items()):
        with trio.move_on_after(stall_s_max) as timeout:
            try:
                await send.send((OUTPUT_NAMES[stream], data))
            except (trio.BrokenResourceError, trio.ClosedResourceError):
                live.taps.pop(output, None)
        if timeout.cancelled_caught:
            live.taps.pop(output, None)
            send.close()


def _keeper_name(task_id: str, stream: str) -> str:
    return f"{task_id}.{stream}"


def _folders(folder: Path) -> list[str]:
    return [entry.name for entry in folder.iterdir() if entry.is_dir()]
