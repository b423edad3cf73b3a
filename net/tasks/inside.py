"""Reaches into the network namespace of a task's process."""

from __future__ import annotations

import trio

from net.tasks.dialing import connect_within
from net.tasks.sockets import TaskSockets


class InsideTasks:
    async def sockets(self, process_id: int) -> TaskSockets:
        """Raises NetworkError where the process is gone."""
        return await TaskSockets.of_process(process_id)

    async def connect(self, process_id: int, address: str, port: int) -> trio.abc.Stream:
        """Raises OSError where nothing listens, NetworkError where the process is gone."""
        return await connect_within(process_id, address, port)
