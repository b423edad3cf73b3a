"""Runs an additional process in a running container."""

from __future__ import annotations

import json
import logging
import random
import shutil
from collections.abc import AsyncIterable, Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import Any

import trio
from google.protobuf.any_pb2 import Any as AnyMessage

from proto import containerd_pb2 as api
from runtime import signals
from runtime.cgroups import start_time
from runtime.containerd import fifos as fifo
from runtime.containerd.connection import Connection
from runtime.containerd.containers import PROCESS_TYPE, Containers
from runtime.errors import NotFound, RuntimeFailure, Unavailable
from runtime.exec import leftovers as left_sessions
from runtime.exec import session as process_session
from runtime.model import EXIT_CODE_UNKNOWN, RuntimeSettings

log = logging.getLogger(__name__)

OUTPUT_CHUNKS_MAX = 16
CLOSE_WAIT_MS_MAX = 10_000
DRAIN_WAIT_MS_MAX = 1_000
STDERR = "stderr"
STDOUT = "stdout"


@dataclass(frozen=True)
class ProcessRequest:
    """Describes a process in OCI format. `merge_output` redirects standard error to standard output."""

    container_id: str
    process: Mapping[str, Any]
    tty: bool
    stdin: bool
    merge_output: bool = False


class ProcessSession:
    """Controls a process's input, terminal and signals. An empty `exec_id` means the container's main process."""

    def __init__(self, connection: Connection, containers: Containers, container_id: str, exec_id: str) -> None:
        self._connection = connection
        self._containers = containers
        self._container_id = container_id
        self._id = exec_id
        self._writer: fifo.FifoWriter | None = None
        self._scope = trio.CancelScope()
        self._exit_code: int | None = None
        self._exited = trio.Event()

    @property
    def exit_code(self) -> int | None:
        """Returns the exit code, which is 128 + n after signal n, or None while the process runs."""
        return self._exit_code

    async def send_stdin(self, data: bytes) -> None:
        """Waits while the process does not read; raises BrokenPipeError once its input is closed."""
        if self._writer is None:
            raise BrokenPipeError("standard input is closed")
        try:
            await self._writer.write(data)
        except trio.ClosedResourceError:
            raise BrokenPipeError("standard input is closed") from None

    async def close_stdin(self) -> None:
        """Closes standard input. The process sees EOF after the remaining data."""
        writer = self._writer
        self._writer = None
        if writer is not None:
            writer.close()
            request = api.CloseIORequest(container_id=self._container_id, exec_id=self._id, stdin=True)
            with suppress(NotFound):
                await self._connection.do("tasks.v1.Tasks/CloseIO", request)

    async def resize(self, columns: int, rows: int) -> None:
        """Resizes the terminal, ignoring errors.

        containerd refuses if the process has just exited, but its output and exit code must still be delivered.
        """
        request = api.ResizePtyRequest(container_id=self._container_id, exec_id=self._id, width=columns, height=rows)
        try:
            await self._connection.do("tasks.v1.Tasks/ResizePty", request)
        except RuntimeFailure as error:
            log.debug("process %s: %s", self._id or self._container_id, error)

    async def signal(self, name_or_number: str | int) -> None:
        with suppress(NotFound):
            await self._containers.kill(self._container_id, signals.number_of(name_or_number), exec_id=self._id)

    async def wait(self) -> int:
        """Waits for the exit code. Read the output meanwhile, or the process may block forever."""
        await self._exited.wait()
        return EXIT_CODE_UNKNOWN if self._exit_code is None else self._exit_code


class ExecSession(ProcessSession):
    """Runs a process.

    `close`, or leaving `async with`, cleans up. If the process still runs, it is killed together with everything else
    in its setsid(2) session.
    """

    def __init__(
        self,
        connection: Connection,
        containers: Containers,
        settings: RuntimeSettings,
        request: ProcessRequest,
    ) -> None:
        super().__init__(connection, containers, request.container_id, f"exec-{random.getrandbits(64):016x}")
        self._request = request
        self._folder: Path = settings.run_folder / "exec" / self._id
        self._readers: dict[str, fifo.FifoReader] = {}
        self._read_scopes: dict[str, trio.CancelScope] = {}
        self._pumping = False
        self._pump_done = trio.Event()
        self._send, self._receive = trio.open_memory_channel[tuple[str, bytes]](OUTPUT_CHUNKS_MAX)
        self._process: tuple[int, int] | None = None  # PID and start time
        self._created = False
        self._closed = False

    async def start(self, nursery: trio.Nursery) -> ExecSession:
        """Starts the process and returns self. On failure, cleans up and raises RuntimeFailure."""
        try:
            await self._create()
            process_id = await self._containers.start(self._container_id, self._id)
            self._process = (process_id, start_time(process_id))
            # Record the process on disk, so that the next daemon can kill it if this one dies.
            left_sessions.note_owner(self._folder, self._container_id, self._process)
            self._pumping = True
            nursery.start_soon(self._pump)
        except BaseException:
            await self.close()
            raise
        return self

    def outputs(self) -> AsyncIterable[tuple[str, bytes]]:
        """Yields ("stdout" or "stderr", data) until the process has exited and its output is drained."""
        return self._receive

    async def close(self) -> None:
        """Kills the process and cleans up, within a timeout. Is safe to repeat or cancel."""
        if self._closed:
            return
        self._closed = True
        with trio.move_on_after(CLOSE_WAIT_MS_MAX / 1000, shield=True) as scope:
            if self._process is not None and self._exit_code is None:
                await trio.to_thread.run_sync(process_session.kill_session, *self._process)
            if self._created:
                await left_sessions.delete_process(self._connection, self._container_id, self._id)
            self._scope.cancel()
            if self._pumping:
                await self._pump_done.wait()
        if scope.cancelled_caught:
            log.warning("process %s of container %s is left", self._id, self._container_id)
        self._release()

    async def __aenter__(self) -> ExecSession:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    async def _create(self) -> None:
        request = self._request
        streams = [STDOUT] if request.tty or request.merge_output else [STDOUT, STDERR]
        for stream in streams:
            fifo.make(self._folder / stream)
            self._readers[stream] = fifo.FifoReader(self._folder / stream, fifo.READ_SIZE_BYTES_MAX)
        stdout = str(self._folder / STDOUT)
        stderr = "" if request.tty else stdout if request.merge_output else str(self._folder / STDERR)
        stdin = ""
        if request.stdin:
            fifo.make(self._folder / "stdin")
            self._writer = fifo.FifoWriter(self._folder / "stdin")
            stdin = str(self._folder / "stdin")
        left_sessions.note_owner(self._folder, request.container_id)
        self._created = True  # from here on containerd may know the process, even if the reply is lost
        await self._connection.do(
            "tasks.v1.Tasks/Exec",
            api.ExecProcessRequest(
                container_id=request.container_id,
                exec_id=self._id,
                stdin=stdin,
                stdout=stdout,
                stderr=stderr,
                terminal=request.tty,
                spec=AnyMessage(type_url=PROCESS_TYPE, value=json.dumps(request.process).encode()),
            ),
        )

    async def _pump(self) -> None:
        """Forwards the output and waits for the process to exit, until the session is closed.

        Runs in the runtime's nursery.
        """
        try:
            with self._scope:
                async with trio.open_nursery() as nursery:
                    for stream, reader in self._readers.items():
                        nursery.start_soon(self._read, stream, reader, self._send.clone())
                    self._exit_code = await self._wait_process()
                    self._exited.set()
                    # A background child may hold the output open forever, so a read timeout now counts as EOF. Time
                    # spent waiting for our own consumer does not count towards it.
                    for scope in self._read_scopes.values():
                        scope.deadline = trio.current_time() + DRAIN_WAIT_MS_MAX / 1000
        except* Exception as group:
            log.error("process %s: %s", self._id, group.exceptions[0])
        finally:
            self._exited.set()
            self._send.close()
            self._pump_done.set()

    async def _read(
        self, stream: str, reader: fifo.FifoReader, send: trio.MemorySendChannel[tuple[str, bytes]]
    ) -> None:
        async with send:
            data = await self._read_chunk(stream, reader.read_after_open)
            while data:
                await send.send((stream, data))
                data = await self._read_chunk(stream, reader.read)

    async def _read_chunk(self, stream: str, read: Callable[[], Awaitable[bytes]]) -> bytes:
        with trio.CancelScope() as scope:
            if self._exited.is_set():
                scope.deadline = trio.current_time() + DRAIN_WAIT_MS_MAX / 1000
            self._read_scopes[stream] = scope
            return await read()
        return b""

    async def _wait_process(self) -> int:
        request = api.WaitRequest(container_id=self._container_id, exec_id=self._id)
        while True:
            try:
                reply = await self._connection.unary("tasks.v1.Tasks/Wait", request, api.WaitResponse, timeout_ms=None)
                return reply.exit_status
            except Unavailable:  # containerd is restarting; the process keeps running
                await self._connection.wait_healthy()
            except RuntimeFailure as error:
                log.debug("process %s: %s", self._id, error)
                return EXIT_CODE_UNKNOWN

    def _release(self) -> None:
        if self._writer is not None:
            self._writer.close()
        for reader in self._readers.values():
            reader.close()
        self._send.close()
        self._receive.close()
        shutil.rmtree(self._folder, ignore_errors=True)
