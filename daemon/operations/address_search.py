"""Reconnects hosts whose addresses have changed, as long as one of them still knows where another one is.

A host that has moved announces its address to every address that it knows, whichever host is there now. The receiving
host announces its own address in return, and lists the voters' addresses. Only an announcement, which mutual TLS
authenticates, proves where a host is. Any other address is merely a candidate to try. If no host has moved, nothing is
sent. The `Leader` tuple holds the id and API address of any host here, not only of the leader.
"""

from __future__ import annotations

import logging
import random
from collections.abc import Callable, Collection, Iterable, Sequence

import grpc
import trio

from daemon.agent.session.leader_search import Leader
from daemon.leader.context import VoterContext
from daemon.leader.liveness.plan import is_not_ready
from daemon.node.config.checks import unicast_address_error
from daemon.node.errors import Refused
from daemon.node.host.view import HostView
from daemon.node.identity.identity import Identity
from daemon.node.rpc.caller import Caller, require_node
from daemon.node.rpc.fan_out import ask_each
from daemon.node.rpc.peers import Peers
from proto import objects_pb2 as objects
from proto.host_pb2 import AnnounceReply, AnnounceRequest, ApiAddress
from proto.process.backoff import Backoff
from proto.process.grpc_trio import call
from proto.rules.addresses import is_loopback, is_metadata
from raft.settings import Peer

logger = logging.getLogger(__name__)

WAIT_S_MIN = 1.0  # between rounds
WAIT_S_MAX = 16.0
ANSWER_S_MAX = 2.0
TRY_S_MAX = 600.0  # how long a candidate address is tried
ADDRESSES_MAX = 64  # limits both the candidates and the hosts that wait for an announcement in return
HOSTS_PER_ROUND_MAX = 16  # hosts that get an announcement in each round, besides the voters
VOTERS_MAX = 16  # voters listed in a reply

Address = tuple[str, int]  # IP address and API port


class AddressSearch:
    def __init__(
        self,
        identity: Identity,
        view: HostView,
        peers: Peers,
        voter: VoterContext | None,
        local_address: Callable[[], Address],
        voters: Callable[[], Sequence[Leader]],
        voter_found: Callable[[Leader], None],
        connected: Callable[[], bool],
    ) -> None:
        self._node_id = identity.node_id
        self._view = view
        self._peers = peers
        self._voter = voter
        self._local_address = local_address
        self._voters = voters
        self._voter_found = voter_found
        self._connected = connected
        self._local_addresses = {identity.membership.address}  # current and former addresses of this host
        self._candidates_s: dict[Address, float] = {}  # when each candidate was learned
        self._awaiting_reply: dict[str, Address] = {}  # by node id: hosts that wait for an announcement in return
        self._wake = trio.Event()  # there is a new address to try
        self._reply_due = trio.Event()  # set when a host is added to `_awaiting_reply`
        self._record_local_addresses()

    def moved(self, address: str) -> None:
        self._local_addresses.add(address)
        self._wake.set()

    async def run(self) -> None:
        """Announces this host's address while that may help, until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._answer)
            backoff = Backoff(WAIT_S_MIN, WAIT_S_MAX)
            await trio.sleep(WAIT_S_MIN)
            self._record_local_addresses()  # the state on disk, with this host's former address, is loaded by now
            while True:
                self._wake = trio.Event()
                await self._announce_to(self._addresses_to_try())
                with trio.move_on_after(
                    backoff.next() if len(self._local_addresses) > 1 or self._candidates_s else float("inf")
                ):
                    await self._wake.wait()
                    backoff.reset()
                    await trio.sleep(WAIT_S_MIN)

    async def _answer(self) -> None:
        while True:
            await self._reply_due.wait()
            self._reply_due = trio.Event()
            awaiting_reply = self._awaiting_reply
            self._awaiting_reply = {}
            await self._announce_to(awaiting_reply.values(), is_answer=True)
            await trio.sleep(WAIT_S_MIN)

    async def try_addresses(self, addresses: Sequence[Address]) -> list[Address]:
        """Tries addresses that an operator gave, now and for a while.

        Returns the addresses at which a host of this cluster has answered.
        """
        if len(addresses) > ADDRESSES_MAX:
            raise Refused(f"give at most {ADDRESSES_MAX} addresses at a time")
        for address in addresses:
            _check(address)
        self._add_candidates(addresses)
        return await self._announce_to(addresses)

    async def announce(self, request: AnnounceRequest, caller: Caller) -> AnnounceReply:
        node_id = require_node(caller)
        address = (request.own.address, request.own.api_port)
        _check(address)
        if node_id != self._node_id and self._is_direct(node_id, address[0]):
            self._on_found(node_id, address)
            if not request.is_answer and len(self._awaiting_reply) < ADDRESSES_MAX:
                self._awaiting_reply[node_id] = address
                self._reply_due.set()
        voters = [voter for voter in self._voters() if self._is_direct(voter.node_id, voter.address)][:VOTERS_MAX]
        return AnnounceReply(voters=[ApiAddress(address=voter.address, api_port=voter.api_port) for voter in voters])

    def _on_found(self, node_id: str, address: Address) -> None:
        if all(voter.node_id != node_id for voter in self._voters()):
            return  # workers look for the voters, not the other way round
        self._voter_found(Leader(node_id, *address))
        if (voter := self._voter) is not None and not voter.member.status().quorum:
            node = voter.store.get(objects.Node, node_id) or self._view.node(node_id)
            if node is not None:
                voter.member.update_peer_address(Peer(node_id, address[0], node.raft_port))

    def _record_local_addresses(self) -> None:
        stored_node = self._voter.store.get(objects.Node, self._node_id) if self._voter is not None else None
        self._local_addresses.update(
            node.address for node in (stored_node, self._view.node(self._node_id)) if node is not None
        )
        self._local_addresses.add(self._local_address()[0])

    def _addresses_to_try(self) -> list[Address]:
        now_s = trio.current_time()
        self._candidates_s = {address: at_s for address, at_s in self._candidates_s.items() if now_s - at_s < TRY_S_MAX}
        if len(self._local_addresses) == 1 and not self._candidates_s:
            return []
        nodes: Iterable[objects.Node]
        if self._voter is not None and self._voter.leadership.current is not None:
            voters = []
            nodes = self._voter.store.table(objects.Node).where(is_not_ready)
            has_lost_contact = bool(nodes)
        else:
            voters = list(self._voters())
            nodes = self._view.nodes
            has_lost_contact = not self._connected()
        if not has_lost_contact:
            self._candidates_s.clear()
            if self._voter is None:  # a voter keeps its former addresses, to search for hosts if it becomes leader
                self._local_addresses = {self._local_address()[0]}
            return []
        hosts = [Leader(node.meta.id, node.address, node.api_port) for node in nodes]
        hosts = [*voters, *random.sample(hosts, min(len(hosts), HOSTS_PER_ROUND_MAX))]
        known_addresses = [
            (host.address, host.api_port) for host in hosts if self._is_direct(host.node_id, host.address)
        ]
        return [
            *self._candidates_s,
            *known_addresses,
            *((address, self._local_address()[1]) for address in sorted(self._local_addresses)),
        ]

    def _is_direct(self, node_id: str, address: str) -> bool:
        """Returns False for a host of another site, whose private address cannot be reached from this site."""
        return self._peers.address_of(node_id, address) == address

    def _add_candidates(self, addresses: Iterable[Address]) -> None:
        for address in addresses:
            if address not in self._candidates_s:
                self._candidates_s[address] = trio.current_time()
                self._wake.set()
        self._candidates_s = dict(list(self._candidates_s.items())[-ADDRESSES_MAX:])

    async def _announce_to(self, addresses: Collection[Address], *, is_answer: bool = False) -> list[Address]:
        """Announces this host's address, and returns the addresses that answered."""
        if not addresses:
            return []
        local_address = self._local_address()
        answering_addresses = []
        request = AnnounceRequest(
            own=ApiAddress(address=local_address[0], api_port=local_address[1]), is_answer=is_answer
        )

        async def announce_to_one(address: Address) -> None:
            try:
                async with self._peers.any_host(*address) as stub:
                    reply: AnnounceReply = await call(stub.Announce(request, timeout=ANSWER_S_MAX))  # type: ignore[arg-type]
            except grpc.aio.AioRpcError as error:
                logger.debug("no host of this cluster answers at %s: %s", address[0], error.details())
                return
            answering_addresses.append(address)
            if not self._connected():
                voter_addresses = ((voter.address, voter.api_port) for voter in reply.voters[:VOTERS_MAX])
                known_addresses = {local_address, *((voter.address, voter.api_port) for voter in self._voters())}
                self._add_candidates(
                    address for address in voter_addresses if address not in known_addresses and not _problem(address)
                )

        await ask_each((address for address in dict.fromkeys(addresses) if address != local_address), announce_to_one)
        return answering_addresses


def _problem(address: Address) -> str:
    if is_loopback(address[0]) or is_metadata(address[0]) or not 0 < address[1] < 1 << 16:
        return f"no other host can be at {address[0][:64]}, port {address[1]}"
    return unicast_address_error(address[0]) or ""


def _check(address: Address) -> None:
    if problem := _problem(address):
        raise Refused(problem)
