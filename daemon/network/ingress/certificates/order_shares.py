"""Decides which certificates to order next. All tenants of an issuer share one account and its rate limits. Pure.

A lane is a group of orders with one concurrency limit: those of one tenant at one issuer. Wildcard orders have a
separate lane, since they wait for DNS.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable
from itertools import chain, zip_longest

from daemon.node.errors import Kind, Refused
from proto.http_pb2 import Certificate
from spec.http.routes import CLUSTER_ISSUER

ORDERS_PER_HOUR_MAX = 20  # per isolated tenant and issuer; Let's Encrypt allows an account 300 in three hours
HOUR_MS = 3_600_000
IN_LANE_MAX = 8  # concurrent orders per lane
SHARED_MAX = 32  # with this many concurrent orders, only lanes without a running order may start one
AT_ONCE_MAX = 64  # concurrent orders in total


class RateLimited(Refused):
    """Reports that an ACME server has refused a request with Retry-After."""

    def __init__(self, message: str, wait_ms: int) -> None:
        super().__init__(message, Kind.UNAVAILABLE)
        self.wait_ms = wait_ms


class OrderScheduler:
    """Shares orders fairly among tenants. The counts are in memory, so they start at zero on a new leader."""

    def __init__(self) -> None:
        self._ordered_unix_ms: dict[tuple[str, str], list[int]] = {}  # by tenant and issuer, within the last hour

    def take(
        self,
        due: Iterable[Certificate],
        isolated: Collection[str],
        now_unix_ms: int,
        running: Collection[Certificate] = (),
    ) -> list[Certificate]:
        """Returns the certificates to order now.

        Tenants take turns, starting with the least busy. Within a tenant, renewals come first and repeated failures
        last. `isolated` names the tenants to which the hourly limit applies.
        """
        self._ordered_unix_ms = {
            key: recent_times
            for key, times in self._ordered_unix_ms.items()
            if (recent_times := [unix_ms for unix_ms in times if 0 <= now_unix_ms - unix_ms < HOUR_MS])
        }
        count_by_lane = Counter(map(_lane, running))
        count_by_tenant = Counter(certificate.meta.tenant for certificate in running)
        queues: dict[str, list[Certificate]] = {}
        for certificate in sorted(
            due, key=lambda certificate: (not certificate.chain_pem, certificate.failures, certificate.renew_unix_ms)
        ):
            queues.setdefault(certificate.meta.tenant, []).append(certificate)
        selected_certificates: list[Certificate] = []
        tenant_queues = (queues[tenant] for tenant in sorted(queues, key=count_by_tenant.__getitem__))
        for certificate in filter(None, chain.from_iterable(zip_longest(*tenant_queues))):
            if (count := len(running) + len(selected_certificates)) >= AT_ONCE_MAX:
                break
            if count_by_lane[_lane(certificate)] >= (IN_LANE_MAX if count < SHARED_MAX else 1):
                continue
            if certificate.meta.tenant in isolated and certificate.issuer != CLUSTER_ISSUER:
                times = self._ordered_unix_ms.setdefault((certificate.meta.tenant, certificate.issuer), [])
                if len(times) >= ORDERS_PER_HOUR_MAX:
                    continue
                times.append(now_unix_ms)
            count_by_lane[_lane(certificate)] += 1
            selected_certificates.append(certificate)
        return selected_certificates


def _lane(certificate: Certificate) -> tuple[str, str, bool]:
    return certificate.meta.tenant, certificate.issuer, certificate.meta.name.startswith("*")
