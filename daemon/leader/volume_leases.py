"""Renews the leases of volumes, and ends the claims whose lease has run out.

A claim is a host's numbered right to use a volume, and needs a lease if the volume can fail over. A host counts a lease
from before it asks; the leader counts it from its answer, and adds a margin. It answers only when a majority has
confirmed that it still leads. So a later leader, which counts from its own start, ends no claim too early either. Hosts
with a copy may have promised the volume's host not to take over for a while longer; the one that takes over waits out
its own promise (daemon/agent/volumes/promises.py).

A daemon that stops for a restart gets a longer lease. Every leader knows of it, because the stop is stored with the
node until the restarted daemon reports, and that daemon shortens the lease again before it reports.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping

from daemon.leader.writer import Writer
from daemon.state.claims import is_leased, retained_copies
from daemon.state.draft import Draft
from proto.nodes_pb2 import DaemonLife
from proto.objects_pb2 import Node, Volume
from proto.rules.levels import DATA_LEVEL
from proto.storage_pb2 import Claim, LeaseTerms, RenewClaimsReply, RenewClaimsRequest
from raft.cluster_level import feature_level_of
from raft.store import Store
from raft.transaction import PLAN_BYTES_MAX
from spec.volumes.storage import DriverCapability, capabilities
from storage.fence import WATCHDOG_S

MARGIN_S = 2.0  # extra time for the fence, the host's process that stops writes when a lease expires
DRIFT = 1.01  # the largest ratio between the clock rates of two hosts
RESTART_LEASE_MS = 60_000  # enough for a new build that fails, and its rollback (daemon/operations/upgrade/trial.py)
Key = tuple[str, int]  # volume id, claim


class VolumeLeases:
    """Tracks volume leases for one term. `last_heard_s` holds times on `clock`, by node id."""

    def __init__(self, writer: Writer, clock: Callable[[], float], last_heard_s: Mapping[str, float]) -> None:
        self._writer = writer
        self._clock = clock
        self._last_heard_s = last_heard_s
        self._renewals: dict[Key, tuple[float, int]] = {}  # (time, the longest lease that the host may have, in ms)
        self._watchdogs: dict[str, bool] = {}  # whether each node has a watchdog, by id; kept after the node's removal
        self._expired_keys: set[Key] = set()  # never renewed again, whether or not the store says so yet

    def renew(self, node_id: str, request: RenewClaimsRequest) -> RenewClaimsReply:
        """Renews the claims that are still the host's. The reply may be sent only if a read barrier came between the
        request and this call."""
        store = self._writer.store
        reply = RenewClaimsReply()
        if (node := store.get(Node, node_id)) is None:
            return reply
        for key in request.claims.items():
            volume = store.get(Volume, key[0])
            if volume is None or volume.node_id != node_id or key in self._expired_keys or volume.claim.revoked:
                continue
            if is_leased(volume) and _key(volume) == key:
                self._renewals[key] = self._clock(), _longest_ms(store, volume)
                reply.lease_ms[key[0]] = volume.claim.lease_ms
                if feature_level_of(store) >= DATA_LEVEL:
                    reply.terms[key[0]].CopyFrom(_terms(store, volume))
                    if request.stop_id and request.stop_id == node.life.stop_id:
                        reply.lease_ms[key[0]] = self._renewals[key][1]
        return reply

    async def work(self) -> float | None:
        """Ends the claims whose lease has run out. Returns the seconds until the next one may."""
        store = self._writer.store
        now_s = self._clock()
        leased_volumes = {_key(volume): volume for volume in store.table(Volume).where(is_leased)}
        self._renewals = {
            key: self._renewals.get(key) or (now_s, _longest_ms(store, leased_volumes[key])) for key in leased_volumes
        }
        remaining_s = {
            key: at_s + self._expiry_s(leased_volumes[key], ms) - now_s for key, (at_s, ms) in self._renewals.items()
        }
        self._expired_keys = {key for key in leased_volumes if key in self._expired_keys or remaining_s[key] <= 0}
        if self._expired_keys:
            await self._writer.commit(self._expire)
        # A renewal may shorten an extended lease.
        soonest_s = (
            min(remaining_s[key], self._expiry_s(volume, volume.claim.lease_ms))
            for key, volume in leased_volumes.items()
        )
        return max(min(soonest_s), 0) if leased_volumes else None

    def _expiry_s(self, volume: Volume, lease_ms: int) -> float:
        if (node := self._writer.store.get(Node, volume.node_id)) is not None:
            self._watchdogs[volume.node_id] = node.description.storage.watchdog
        watchdog = self._watchdogs.get(volume.node_id, True)
        return lease_ms / 1000 * DRIFT + MARGIN_S + (WATCHDOG_S if watchdog else 0)

    def _expire(self, draft: Draft) -> None:
        for key in sorted(self._expired_keys):
            stored = draft.store.get(Volume, key[0])
            if stored is not None and is_leased(stored) and _key(stored) == key and draft.size_bytes < PLAN_BYTES_MAX:
                volume = draft.edit(stored)
                silent_s = self._clock() - self._last_heard_s.get(volume.node_id, self._renewals[key][0])
                volume.claim.state = Claim.STATE_EXPIRED
                volume.claim.heard_unix_ms = draft.now_unix_ms - int(silent_s * 1000)
                if feature_level_of(draft.store) >= DATA_LEVEL and DriverCapability.ATTACH not in capabilities(
                    volume.storage
                ):
                    wait_ms = math.ceil(self._expiry_s(volume, volume.claim.lease_ms) * 1000)
                    volume.claim.takeover_wait_ms = max(wait_ms, volume.claim.takeover_wait_ms)


def _longest_ms(store: Store, volume: Volume) -> int:
    node = store.get(Node, volume.node_id)
    restarts = feature_level_of(store) >= DATA_LEVEL and (node is None or node.life.stop == DaemonLife.STOP_DAEMON)
    return max(volume.claim.lease_ms, RESTART_LEASE_MS if restarts else 0)


def _terms(store: Store, volume: Volume) -> LeaseTerms:
    terms = LeaseTerms(lease_ms=volume.claim.lease_ms, any_host=DriverCapability.ATTACH in capabilities(volume.storage))
    for copy in retained_copies(volume):
        if (node := store.get(Node, copy.node_id)) is not None:
            terms.successors.add(
                node_id=node.meta.id, name=node.meta.name, address=node.address, api_port=node.api_port
            )
    return terms


def _key(volume: Volume) -> Key:
    return volume.meta.id, volume.claim.number
