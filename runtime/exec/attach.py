"""Attaches to the input, output and exit status of a container's main process."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterable, Awaitable, Callable

import trio

from runtime.containerd import fifos as fifo
from runtime.containerd.connection import Connection
from runtime.containerd.containers import Containers
from runtime.errors import RuntimeFailure
from runtime.exec.exec import ProcessSession
from runtime.logs.logs import OBSERVER_STALL_S_MAX, TAP_STALL_S_MAX, TaskLogs
from runtime.model import EXIT_CODE_UNKNOWN, ContainerExit

log = logging.getLogger(__name__)

Wait = Callable[[str], Awaitable[ContainerExit]]


class AttachSession(ProcessSession):
    """Works like ExecSession, but on an existing process that outlives the session."""

    def __init__(
        self, connection: Connection, containers: Containers, logs: TaskLogs, container_id: str, *, observer: bool
    ) -> None:
        """Attaches to the output, or raises NotFound if there is none.

        A slow reader blocks the process's output for a limited time, and is then disconnected. `observer` shortens that
        time, for a reader that must not hold up the process.
        """
        super().__init__(connection, containers, container_id, "")
        self._logs = logs
        self._output = logs.tap(container_id, OBSERVER_STALL_S_MAX if observer else TAP_STALL_S_MAX)
        path = logs.stdin_path(container_id)
        self._writer = fifo.FifoWriter(path) if path.exists() else None

    def start(self, nursery: trio.Nursery, wait: Wait) -> None:
        """Watches for the container's exit with `wait`. The container need not have started yet."""
        nursery.start_soon(self._watch, wait)

    async def _watch(self, wait: Wait) -> None:
        with self._scope:
            try:
                self._exit_code = (await wait(self._container_id)).exit_code
            except RuntimeFailure as error:  # an exception would cancel the whole runtime's nursery
                log.debug("container %s: its end is not known: %s", self._container_id, error)
                self._exit_code = EXIT_CODE_UNKNOWN
            self._exited.set()

    def outputs(self) -> AsyncIterable[tuple[str, bytes]]:
        """Yields ("stdout" or "stderr", data) until the output ends."""
        return self._output

    async def close(self) -> None:
        """Detaches from the process. Is idempotent."""
        self._scope.cancel()
        self._logs.untap(self._container_id, self._output)
        if self._writer is not None:
            self._writer.close()
            self._writer = None
