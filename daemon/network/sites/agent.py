"""Keeps this host's WireGuard tunnel to other sites (zones) in sync. It is idle in a cluster with one site.

The relay is the host that forwards between hosts without a public address. A peer's "inner" address is the one inside
the tunnel.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Awaitable, Callable, Collection
from dataclasses import replace
from functools import partial

import trio

from daemon.network.sites.peer_addresses import PeerAddresses, node_key
from daemon.network.sites.plan import peer_of
from daemon.network.sites.roster import save_roster
from daemon.node.identity.identity import Identity
from daemon.node.identity.site_key import private_site_key
from net.errors import NetworkError
from net.keyed import ChangeTracker, KeyedCollection
from net.overlay.site_tunnel import PEER_KEY, DesiredTunnel, SitePeer, SiteTunnel
from proto import objects_pb2 as objects
from proto.paths_pb2 import SiteRoster
from proto.process import ticker
from proto.rules.paths import Path, site_address, zone_of

logger = logging.getLogger(__name__)

CHECK_S = 2.0  # the kernel sends no events for changes to a WireGuard device
CHECK_DUTY_CYCLE_MAX = 0.02  # at most 2% of the time goes into reading the device back
CHECK_S_MAX = 60.0
LINGER_S = 5.0  # a former peer is kept this long, so that it can learn why it was dropped (e.g. it was removed)


async def _ignore(_node_ids: Collection[str]) -> None:
    pass


class TunnelAgent:
    """Reconciles the tunnel, and calls `on_rerouted` with the ids of hosts that are now reached at another address."""

    def __init__(
        self, identity: Identity, peer_addresses: PeerAddresses, open_tunnel: Callable[[], SiteTunnel]
    ) -> None:
        self.problem = ""  # why the tunnel is down; empty if it works
        self.on_rerouted: Callable[[Collection[str]], Awaitable[None]] = _ignore
        self._identity = identity
        self.peer_addresses = peer_addresses
        self._open_tunnel = open_tunnel
        self._tunnel: SiteTunnel | None = None
        self._nodes = ChangeTracker(node_key)
        self._plan_inputs: object = None  # the inputs of the last plan, other than the nodes
        self._peers: KeyedCollection[SitePeer] = KeyedCollection(PEER_KEY)
        # Former peers and their deadlines, by inner address.
        self._lingering_peers: dict[str, tuple[float, SitePeer]] = {}
        self._tunnelled_ids: set[str] = set()
        self._saved_roster: SiteRoster | None = None  # the nodes that `_save` last wrote to disk
        self._check_at_s = 0.0
        self._lock = trio.Lock()

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Reconciles until cancelled, and leaves the device in place.

        It calls `task_status.started` as soon as no traffic can leave unencrypted.
        """
        try:
            changed = self.peer_addresses.changed.next
            await self._reconcile()
            task_status.started()
            while True:
                with trio.move_on_at(self._check_at_s if self._tunnel is not None else math.inf):
                    await changed.wait()
                changed = self.peer_addresses.changed.next
                if rerouted_ids := await self._reconcile():
                    await self.on_rerouted(rerouted_ids)
        finally:
            if self._tunnel is not None:
                self._tunnel.close()

    async def remove(self) -> None:
        """Removes the tunnel for good, when this host has left its cluster and `run` has ended."""
        if self._tunnel is not None:
            self._tunnel = self._open_tunnel()  # `run` has closed its sockets
        await self._remove()

    async def _remove(self) -> None:
        tunnel = self._tunnel
        self._tunnel = None
        self.problem = ""
        if tunnel is not None:
            try:
                await trio.to_thread.run_sync(tunnel.remove)
            except NetworkError as error:
                logger.warning("the tunnel between sites cannot be removed: %s", error)
            finally:
                tunnel.close()

    async def _reconcile(self) -> set[str]:
        async with self._lock:
            local_node = self.peer_addresses.own
            sites = self.peer_addresses.sites
            if sites is None and self._plan_inputs is None:
                return set()
            if sites is None:
                rerouted_ids = self._tunnelled_ids
                self._tunnelled_ids = set()
                self._plan_inputs = None
                self._peers = KeyedCollection(PEER_KEY)
                self._nodes = ChangeTracker(node_key)
                self._lingering_peers = {}
                await self._remove()
            elif local_node is None:
                # This node was removed. Keep the tunnel, so that its tasks' traffic stays encrypted.
                rerouted_ids = set()
                self._check_at_s = ticker.next_tick(CHECK_S)
            else:
                rerouted_ids = self._plan(local_node, sites.relay_node_id)
                await self._apply(local_node)
            await self._save()
            return rerouted_ids

    def _plan(self, local_node: objects.Node, relay_id: str) -> set[str]:
        """Returns the hosts whose path has changed between direct and the tunnel."""
        inputs = (zone_of(local_node), bool(local_node.public_address), relay_id)
        now_s = trio.current_time()
        changes = self._nodes.advance(self.peer_addresses.nodes)
        if inputs_changed := inputs != self._plan_inputs:
            changes = [
                *((before, None) for before, after in changes if after is None),
                *((None, node) for node in self.peer_addresses.nodes),
            ]
        self._plan_inputs = inputs
        rerouted_ids = set()
        upserts = []
        removed_peers = []
        for before, after in changes:
            node = after or before
            assert node is not None
            in_other_site = after is not None and self.peer_addresses.path_to(after) is not Path.DIRECT
            if (
                in_other_site != (node.meta.id in self._tunnelled_ids)
                and after is not None
                and (inputs_changed or before is not None)
            ):
                rerouted_ids.add(node.meta.id)
            (self._tunnelled_ids.add if in_other_site else self._tunnelled_ids.discard)(node.meta.id)
            address = site_address(node)
            if after is not None and (peer := peer_of(local_node, after, relay_id)) is not None:
                upserts.append(peer)
                removed_peers += [self._lingering_peers.pop(address)[1]] if address in self._lingering_peers else []
            elif address not in self._lingering_peers and (former_peer := self._peers.get(node.meta.id)) is not None:
                # While the former peer lingers, only its own inner address is allowed.
                upserts.append(replace(former_peer, peer=former_peer.peer._replace(inner=address)))
                self._lingering_peers[address] = now_s + LINGER_S, upserts[-1]
        expired_addresses = [address for address, (until_s, _) in self._lingering_peers.items() if until_s <= now_s]
        self._peers = self._peers.updated(
            upserts, [*removed_peers, *(self._lingering_peers.pop(address)[1] for address in expired_addresses)]
        )
        return rerouted_ids

    async def _apply(self, local_node: objects.Node) -> None:
        key = private_site_key(self._identity.key)
        desired = DesiredTunnel(
            key, site_address(local_node), local_node.address, self._peers, self.peer_addresses.has_cluster_view
        )
        started_s = trio.current_time()
        problem = ""
        is_check_due = started_s >= self._check_at_s
        try:
            self._tunnel = self._tunnel or self._open_tunnel()
            await trio.to_thread.run_sync(partial(self._tunnel.apply, desired, compare=is_check_due))
        except NetworkError as error:
            problem = str(error)
        if problem and problem != self.problem:
            logger.error("cannot configure the tunnel between sites, so other sites are unreachable: %s", problem)
        self.problem = problem
        if is_check_due:
            interval_s = min((trio.current_time() - started_s) / CHECK_DUTY_CYCLE_MAX, CHECK_S_MAX)
            self._check_at_s = max(
                ticker.next_tick(CHECK_S), started_s + (0.0 if problem or self._saved_roster is None else interval_s)
            )

    async def _save(self) -> None:
        """Saves the nodes that are needed to reach the leader after a restart: voters, the relay and this host."""
        if (roster := self.peer_addresses.roster()) != self._saved_roster:
            try:
                await trio.to_thread.run_sync(save_roster, self._identity.folder, roster)
                self._saved_roster = roster
            except OSError as error:
                logger.warning("cannot save the voters' addresses: %s", error)
