"""The first process of a container, as somebody at a terminal has it: its output as it comes, its input, its end."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterable, Awaitable, Callable

import trio

from runtime.containerd import fifos as fifo
from runtime.containerd.connection import Connection
from runtime.containerd.containers import Containers
from runtime.errors import RuntimeFailure
from runtime.exec.exec import ProcessSession
from runtime.logs.logs import TAP_STALL_S_MAX, VISITOR_STALL_S_MAX, TaskLogs
from runtime.model import EXIT_CODE_UNKNOWN, ContainerExit

log = logging.getLogger(__name__)

Wait = Callable[[str], Awaitable[ContainerExit]]


class AttachSession(ProcessSession):
    """As ExecSession (exec.py), of a process that was there before and stays when this is closed."""

    def __init__(
        self, connection: Connection, containers: Containers, logs: TaskLogs, container_id: str, *, visiting: bool
    ) -> None:
        """`visiting`: the process must not wait for who is attached. Raises NotFound where nothing of the container
        writes."""
        super().__init__(connection, containers, container_id, "")
        self._logs = logs
        self._output = logs.tap(container_id, VISITOR_STALL_S_MAX if visiting else TAP_STALL_S_MAX)
        path = logs.stdin_path(container_id)
        self._writer = fifo.FifoWriter(path) if path.exists() else None

    def start(self, nursery: trio.Nursery, wait: Wait) -> None:
        """`wait` waits for the end of the container; it may be made and not started as yet."""
        nursery.start_soon(self._watch, wait)

    async def _watch(self, wait: Wait) -> None:
        with self._scope:
            try:
                self._exit_code = (await wait(self._container_id)).exit_code
            except RuntimeFailure as error:  # nothing may end the nursery, which is the whole runtime's
                log.debug("container %s: its end is not known: %s", self._container_id, error)
                self._exit_code = EXIT_CODE_UNKNOWN
            self._exited.set()

    def outputs(self) -> AsyncIterable[tuple[str, bytes]]:
        """("stdout" or "stderr", bytes) until nothing more comes."""
        return self._output

    async def close(self) -> None:
        """Lets go of it; safe to repeat."""
        self._scope.cancel()
        self._logs.untap(self._container_id, self._output)
        if self._writer is not None:
            self._writer.close()
            self._writer = None
