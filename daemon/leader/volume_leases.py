"""Renews the leases of volumes, and ends the claims whose lease has run out.

A host counts a lease from before it asks; the leader counts it from its answer, and adds a margin. It answers
only when a majority has confirmed that it still leads. So a later leader, which counts from its own start, ends no
claim too early either.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from daemon.leader.writer import Writer
from daemon.orchestration.state.claims import is_leased
from proto.objects_pb2 import Node, Volume
from proto.storage_pb2 import Claim
from raft.store import Store
from raft.transaction import PLAN_BYTES_MAX, TransactionBuilder
from storage.fence import WATCHDOG_S

MARGIN_S = 2.0  # for the fence to act
DRIFT = 1.01  # between the clocks of two hosts
Key = tuple[str, int]  # volume id, claim


class VolumeLeases:
    """Of one time in office. `last_heard_s`: by node id, on `clock`."""

    def __init__(self, writer: Writer, clock: Callable[[], float], last_heard_s: Mapping[str, float]) -> None:
        self._writer = writer
        self._clock = clock
        self._last_heard_s = last_heard_s
        self._renewed_s: dict[Key, float] = {}
        self._watchdogs: dict[str, bool] = {}  # by node id, also after its removal
        self._over: set[Key] = set()  # never renewed again, whether or not the store says so yet

    def renew(self, node_id: str, claims: Mapping[str, int]) -> dict[str, int]:
        """After a read barrier. Returns the lease in milliseconds of each that is still the host's."""
        store, granted = self._writer.store, {}
        for key in claims.items() if store.get(Node, node_id) is not None else ():
            volume = store.get(Volume, key[0])
            if volume is None or volume.node_id != node_id or key in self._over or volume.claim.revoked:
                continue
            if is_leased(volume) and _key(volume) == key:
                self._renewed_s[key], granted[key[0]] = self._clock(), volume.claim.lease_ms
        return granted

    async def work(self) -> float | None:
        """Returns the seconds until a lease may run out."""
        store, now_s = self._writer.store, self._clock()
        leased = {_key(volume): volume for volume in store.table(Volume) if is_leased(volume)}
        self._renewed_s = {key: self._renewed_s.get(key, now_s) for key in leased}
        left_s = {key: self._renewed_s[key] + self._patience_s(volume) - now_s for key, volume in leased.items()}
        self._over = {key for key in leased if key in self._over or left_s[key] <= 0}
        if self._over:
            await self._writer.carry_out(self._expire)
        return max(min(left_s.values()), 0) if left_s else None

    def _patience_s(self, volume: Volume) -> float:
        if (node := self._writer.store.get(Node, volume.node_id)) is not None:
            self._watchdogs[volume.node_id] = node.description.storage.watchdog
        watchdog = self._watchdogs.get(volume.node_id, True)
        return volume.claim.lease_ms / 1000 * DRIFT + MARGIN_S + (WATCHDOG_S if watchdog else 0)

    def _expire(self, store: Store, now_unix_ms: int) -> TransactionBuilder:
        builder = TransactionBuilder()
        for key in sorted(self._over):
            stored = store.get(Volume, key[0])
            if stored is not None and is_leased(stored) and _key(stored) == key and builder.size_bytes < PLAN_BYTES_MAX:
                volume = Volume()
                volume.CopyFrom(stored)
                silent_s = self._clock() - self._last_heard_s.get(volume.node_id, self._renewed_s[key])
                volume.claim.state, volume.claim.heard_unix_ms = Claim.STATE_EXPIRED, now_unix_ms - int(silent_s * 1000)
                builder.update(volume)
        return builder


def _key(volume: Volume) -> Key:
    return volume.meta.id, volume.claim.number
