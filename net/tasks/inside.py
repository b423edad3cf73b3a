"""Reaches into the network namespace of a task's process."""

from __future__ import annotations

from collections.abc import Collection
from pathlib import Path

import trio

from net.tasks.dialing import connect_within
from net.tasks.resets import reset_clients
from net.tasks.sockets import TaskSockets


class InsideTasks:
    async def sockets(self, process_id: int) -> TaskSockets:
        """Raises NetworkError where the process is gone."""
        return await TaskSockets.of_process(process_id)

    def sockets_blocking(self, process_id: int) -> TaskSockets:
        """Raises NetworkError, OSError."""
        return TaskSockets.within(process_id)

    async def connect(self, process_id: int, address: str, port: int) -> trio.abc.Stream:
        """Raises OSError where nothing listens, NetworkError where the process is gone."""
        return await connect_within(process_id, address, port)

    async def reset_clients(self, process_id: int, spared: Collection[str]) -> int:
        """See net/tasks/resets.py. Raises NetworkError."""
        return await trio.to_thread.run_sync(reset_clients, process_id, spared)

    def socket_count(self, process_id: int) -> int | None:
        """TCP sockets in use, listening and outgoing ones too (sockstat of proc_pid_net(5)). None: it is gone."""
        count = 0
        for name, prefix in (("sockstat", "TCP:"), ("sockstat6", "TCP6:")):
            try:
                lines = Path(f"/proc/{process_id}/net/{name}").read_text().splitlines()
            except FileNotFoundError:
                if name == "sockstat6" and count:
                    break  # a kernel without IPv6
                return None
            except OSError:
                return None
            for line in lines:
                if line.startswith(prefix):
                    count += int(line.split()[2])
        return count
