"""Decides whether a host that gets no answer from the leader may keep its floating addresses.

It may keep them unless it is cut off from the voters. A host that reaches them would learn of any active leader, which
might reassign the addresses. The voters' kernels answer a probe even while their daemons are slow or down.
"""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Collection, Sequence

import grpc
import trio

from daemon.node.rpc.peers import Peers
from proto import objects_pb2 as objects
from proto.host_pb2 import FindLeaderReply, FindLeaderRequest
from proto.process.grpc_trio import call
from proto.process.sockets import Sockets
from proto.rules.paths import AddressOf, as_given


def is_cut_off(voters: Collection[str], reached: Collection[str], leaders: Collection[str]) -> bool:
    """Returns whether a leader may be active out of this host's reach. Pure.

    All are node ids: `reached` are the voters whose kernels answer, and `leaders` the leaders that those follow.
    """
    unreached_voters = set(voters) - set(reached)
    return not reached or len(unreached_voters) > len(voters) / 2 or not set(leaders) <= set(reached)


class Failsafe:
    """Asks the voters whether this host is cut off.

    `leader_of` returns the id of the leader that a voter follows, "" if it follows none, and None if its daemon fails
    to answer.
    """

    def __init__(
        self,
        leader_of: Callable[[objects.Node], Awaitable[str | None]],
        sockets: Sockets,
        address_of: AddressOf = as_given,
    ) -> None:
        self._address_of = address_of
        self._sockets = sockets
        self._leader_of = leader_of
        # The leader that each voter last reported, by voter id. It is used while that voter is too slow to answer.
        self._leaders: dict[str, str] = {}

    def forget(self) -> None:
        """Forgets the voters' answers, because the leader answers again."""
        self._leaders.clear()

    async def is_cut_off(self, voters: Sequence[objects.Node], timeout_s: float) -> bool:
        reached: set[str] = set()

        async def probe_host(voter: objects.Node) -> None:
            if await self._sockets.answers(self._address_of(voter.meta.id, voter.address), voter.api_port, timeout_s):
                reached.add(voter.meta.id)

        async def query_leader(voter: objects.Node) -> None:
            with trio.move_on_after(timeout_s):
                if (leader := await self._leader_of(voter)) is not None:
                    self._leaders[voter.meta.id] = leader

        async with trio.open_nursery() as nursery:
            for voter in voters:
                nursery.start_soon(probe_host, voter)
                nursery.start_soon(query_leader, voter)
        leaders = {self._leaders.get(node_id, "") for node_id in reached} - {""}
        return is_cut_off([voter.meta.id for voter in voters], reached, leaders)


async def leader_of(peers: Peers, voter: objects.Node) -> str | None:
    """Asks a voter which leader it follows, for `Failsafe`."""
    with contextlib.suppress(grpc.aio.AioRpcError):
        stub = peers.host(voter.meta.id, voter.address, voter.api_port)
        reply: FindLeaderReply = await call(stub.FindLeader(FindLeaderRequest()))  # type: ignore[arg-type]
        return reply.node_id
    return None
