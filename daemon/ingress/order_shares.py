"""Whose certificates are ordered next. All tenants of an issuer share one account and its rate limits. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from itertools import chain, zip_longest

from proto.http_pb2 import Certificate
from spec.http.routes import CLUSTER_ISSUER

ORDERS_AN_HOUR_MAX = 20  # of an isolated tenant at one issuer; Let's Encrypt allows an account 300 in three hours
HOUR_MS = 3_600_000


class OrderShares:
    """The counts are in memory, so they start at zero on a new leader."""

    def __init__(self) -> None:
        self._ordered_unix_ms: dict[tuple[str, str], list[int]] = {}  # by tenant and issuer, within the last hour

    def take(
        self, due: Iterable[Certificate], isolated: Collection[str], now_unix_ms: int, count_max: int
    ) -> list[Certificate]:
        """Tenants take turns. Within one, renewals come first and repeated failures last."""
        self._ordered_unix_ms = {
            key: recent
            for key, times in self._ordered_unix_ms.items()
            if (recent := [each for each in times if 0 <= now_unix_ms - each < HOUR_MS])
        }
        queues: dict[str, list[Certificate]] = {}
        for each in sorted(due, key=lambda each: (not each.chain_pem, each.failures, each.renew_unix_ms)):
            queues.setdefault(each.meta.tenant, []).append(each)
        taken: list[Certificate] = []
        for each in filter(None, chain.from_iterable(zip_longest(*queues.values()))):
            if len(taken) == count_max:
                break
            if each.meta.tenant in isolated and each.issuer != CLUSTER_ISSUER:
                times = self._ordered_unix_ms.setdefault((each.meta.tenant, each.issuer), [])
                if len(times) >= ORDERS_AN_HOUR_MAX:
                    continue
                times.append(now_unix_ms)
            taken.append(each)
        return taken
