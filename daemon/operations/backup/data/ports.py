"""Tells a database's final server from the temporary one that its image runs on an empty volume.

The temporary server answers on a Unix socket or on loopback at most. So a dump records the ports on which its task
answered, and a restore waits for them.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Callable, Collection

import trio

from net.errors import NetworkError
from net.network import Network

PORTS_MAX = 32
POLL_S = 0.25
OTHER_PORT_S = 30.0  # the ports may have changed since the backup, so this long after any other answers will do
SILENT_S_MAX = 600.0  # the server may no longer listen at all


async def answering_ports(network: Network, process_id: int) -> list[int]:
    """Returns the task's TCP ports that are not bound to loopback. There are none if it has ended."""
    with contextlib.suppress(NetworkError, OSError), await network.inside.sockets(process_id) as sockets:
        return sorted(sockets.answering())[:PORTS_MAX]
    return []


async def wait_for_ports(
    network: Network, process_id: int, expected: Collection[int], is_running: Callable[[], bool]
) -> None:
    """Waits until the task answers on the expected ports, has ended, or is unlikely to answer there."""
    deadline_s = math.inf
    with trio.move_on_after(SILENT_S_MAX):
        while is_running() and trio.current_time() < deadline_s:
            answering = await answering_ports(network, process_id)
            if {*expected}.issubset(answering):
                return
            deadline_s = min(deadline_s, trio.current_time() + OTHER_PORT_S) if answering else math.inf
            await trio.sleep(POLL_S)
