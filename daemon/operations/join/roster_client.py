"""Fetches the roster from the voters' join ports.

The roster lists the few hosts that a tunnel to the leader needs. In a cluster with several sites, a host fetches it
when it cannot open its session, the long-lived connection to the leader.

The join port is reached outside the tunnel. So a host can reconnect after the voters were replaced while it was away,
and a removed host, which no tunnel accepts any more, learns of its removal.
"""

from __future__ import annotations

import itertools
import logging
from collections.abc import Callable, Collection, Iterable

import trio

from daemon.network.sites.peer_addresses import PeerAddresses
from daemon.node.errors import Refused
from daemon.node.identity.identity import Identity
from daemon.node.identity.keys import certificate_request_pem
from daemon.node.join_port.client import request_join_port
from daemon.node.rpc.errors import is_removal
from daemon.operations.address_search import TRY_S_MAX
from proto import objects_pb2 as objects
from proto.formats.authorities import fingerprints
from proto.host_pb2 import JoinRequest
from proto.process import clock, ticker
from proto.process.backoff import Backoff
from proto.process.sockets import Sockets

logger = logging.getLogger(__name__)

WAIT_S_MIN = 4.0  # between attempts while the host has no session
WAIT_S_MAX = 16.0
CALL_S_MAX = 5.0


class RosterClient:
    """Asks voters for the roster. `stored_voters` returns the voters that this host's own Raft member knows."""

    def __init__(
        self,
        identity: Identity,
        peer_addresses: PeerAddresses,
        sockets: Sockets,
        stored_voters: Callable[[], Iterable[objects.Node]],
        connected: Callable[[], bool],
        removed: Callable[[], None],
    ) -> None:
        self._identity = identity
        self._peer_addresses = peer_addresses
        self._sockets = sockets
        self._stored_voters = stored_voters
        self._connected = connected
        self._on_removed = removed
        self._operator_endpoints: list[tuple[str, int]] = []  # (address, join port) pairs that an operator gave
        self._operator_endpoints_until_s = 0.0
        self._answering_addresses: set[str] = set()

    async def run(self) -> None:
        """Asks for the roster whenever the host has no session, until cancelled."""
        backoff = Backoff(WAIT_S_MIN, WAIT_S_MAX)
        while True:
            while self._peer_addresses.sites is None:
                await self._peer_addresses.changed.next.wait()
            was_connected = self._connected()
            await ticker.sleep(backoff.delay)
            if was_connected or self._connected():
                backoff.reset()
                continue
            backoff.increase()
            self._peer_addresses.learn_missing(self._stored_voters())
            voter_ids = [node.meta.id for node in self._peer_addresses.voters()]
            with trio.move_on_after(CALL_S_MAX):
                async with trio.open_nursery() as nursery:
                    if trio.current_time() < self._operator_endpoints_until_s:
                        for endpoint in self._operator_endpoints:
                            nursery.start_soon(self._ask, *endpoint, (), nursery.cancel_scope)
                    for node in self._peer_addresses.voters():
                        address = node.public_address or self._peer_addresses.address_of(node.meta.id, node.address)
                        nursery.start_soon(self._ask, address, node.join_port, (), nursery.cancel_scope)
                        # The private address reaches the voter if the zones are set wrongly. Otherwise it may
                        # reach any machine at this site, so the node id is checked.
                        if node.address != address:
                            nursery.start_soon(self._ask, node.address, node.join_port, voter_ids, nursery.cancel_scope)

    async def try_addresses(self, addresses: Iterable[str], port: int) -> set[str]:
        """Asks at addresses that an operator gave, now and for a while, unless the host has a session.

        Returns the addresses that gave a roster. `port` is the default join port.
        """
        ports = {node.join_port for node in self._peer_addresses.voters()} or {port}
        self._operator_endpoints = list(itertools.product(addresses, sorted(ports)))
        self._operator_endpoints_until_s = trio.current_time() + TRY_S_MAX
        self._answering_addresses = set()
        with trio.move_on_after(0 if self._connected() else CALL_S_MAX):
            async with trio.open_nursery() as nursery:
                for endpoint in self._operator_endpoints:
                    nursery.start_soon(self._ask, *endpoint, (), trio.CancelScope())
        return self._answering_addresses

    async def _ask(self, address: str, port: int, node_ids: Collection[str], all_requests: trio.CancelScope) -> None:
        identity = self._identity
        request = JoinRequest(certificate_request_pem=certificate_request_pem(identity.key), roster_only=True)
        try:
            trusted_fingerprints = fingerprints(identity.ca_pem)
            reply, _ = await request_join_port(
                address, port, trusted_fingerprints, request, clock.unix_ms(), self._sockets, node_ids=node_ids
            )
        except Refused as refused:
            if is_removal(refused):
                self._on_removed()
            logger.debug("%s gave no roster: %s", address, refused.message)
            return
        self._answering_addresses.add(address)
        if reply.HasField("roster") and not self._connected():
            self._peer_addresses.learn(reply.roster)
            all_requests.cancel()
