"""Detects a change of this host's address, so that whatever depends on the old one is renewed at once.

The host reports the new address to the leader, which passes it on to all hosts. Connections from the
old address are dead, although TCP is slow to notice, so this host closes its own. If it is the leader, it also
notifies the other hosts, which are still connected to the old address.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterable

import grpc
import trio

from daemon.node.rpc.peers import Peers
from proto import objects_pb2 as objects
from proto.host_pb2 import LeaderMovedRequest
from proto.process import ticker
from proto.process.grpc_trio import call

logger = logging.getLogger(__name__)

POLL_INTERVAL_S = 1.0  # used just after a change, since the event for a further change may have been missed
POLL_INTERVAL_S_MIN = 0.1  # the pause after an event, so that a burst of events causes few polls
NOTIFY_TIMEOUT_S = 1.0
PARALLEL_NOTIFIES_MAX = 32


async def follow_own_address(
    address: Callable[[], str],
    wait_for_event: Callable[[], Awaitable[None]],
    moved: Callable[[str], Awaitable[None]],
) -> None:
    """Calls `moved` with each new address until cancelled.

    `wait_for_event` returns when the address may have changed.
    """
    last_address = address()
    period_s = POLL_INTERVAL_S
    while True:
        with trio.move_on_at(ticker.next_tick(period_s)) as timeout:
            await wait_for_event()
        current_address = address()
        period_s = (
            ticker.IDLE_INTERVAL_S if timeout.cancelled_caught and current_address == last_address else POLL_INTERVAL_S
        )
        if current_address != last_address:
            logger.warning("this host has the address %s now, before it had %s", current_address, last_address)
            last_address = current_address
            await moved(current_address)
        if not timeout.cancelled_caught:
            await trio.sleep(POLL_INTERVAL_S_MIN)


async def notify_leader_moved(peers: Peers, nodes: Iterable[objects.Node], address: str, api_port: int) -> None:
    """Tells every host to reconnect to this leader at its new address. Unreachable hosts find it later."""
    limit = trio.CapacityLimiter(PARALLEL_NOTIFIES_MAX)
    request = LeaderMovedRequest(address=address, api_port=api_port)

    async def notify(node: objects.Node) -> None:
        async with limit:
            stub = peers.host(node.meta.id, node.address, node.api_port)
            try:
                await call(stub.LeaderMoved(request, timeout=NOTIFY_TIMEOUT_S))  # type: ignore[arg-type]
            except grpc.aio.AioRpcError as error:
                logger.info("%s was not told of this leader's new address: %s", node.meta.name, error.details())

    async with trio.open_nursery() as nursery:
        for node in nodes:
            nursery.start_soon(notify, node)
