"""Tracks this host's promises not to take a volume over from its current writer for the length of a lease. Pure.

A promise lets that writer extend its lease while no leader answers. It outlasts a restart and a power cut, because a
daemon assumes that it gave a promise for every volume just before it started. So promises are not written to disk, and
a slow disk does not delay them.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from proto.objects_pb2 import Volume


class Promises:
    def __init__(self, started_s: float) -> None:
        self._started_s = started_s
        self._given_s: dict[str, float] = {}  # by volume id

    def give(self, holder: str, volume_ids: Collection[str], copies: Iterable[Volume], now_s: float) -> list[str]:
        """Gives a promise for each requested volume of `holder` that has a copy here, and returns their ids."""
        promised_ids = [
            copy.meta.id
            for copy in copies
            if copy.meta.id in volume_ids and copy.node_id == holder and not copy.claim.revoked
        ]
        self._given_s.update(dict.fromkeys(promised_ids, now_s))
        return promised_ids

    def wait_s(self, volume: Volume, now_s: float) -> float:
        """Returns how long this host must still wait before it promotes its copy."""
        given_s = self._given_s.get(volume.meta.id, self._started_s)
        return max(given_s + volume.claim.takeover_wait_ms / 1000 - now_s, 0)
