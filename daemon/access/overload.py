"""Throttles API calls while the leader is busy, so that it can catch up. Excess calls are rejected as retryable.

Tenants that make few calls ("light" tenants) have a separate rate limit, so that another tenant's flood does not hold
up their deploys.
"""

from __future__ import annotations

import random

import trio

from daemon.leader.context import VoterContext
from daemon.node.errors import Kind, Refused
from daemon.node.rpc.service import Method
from proto.process.leaky_bucket import LeakyBucket
from proto.rules.metadata import TOO_FAST

CALLS_PER_SECOND_WHILE_BUSY = 2  # for admins together, and the same again for all other callers together
BURST_S = 2.0
LIGHT_CALLS_PER_SECOND = 1  # for each light tenant
LIGHT_BURST_S = 20.0
LIGHT_TENANTS_AT_ONCE = 4  # the limit for all light tenants together is this multiple of one tenant's
WAIT_S_MAX = 2.0
REFUSAL_PAUSE_S_MIN = 1.0  # a refusal is delayed, because clients call again as soon as they get it
REFUSAL_PAUSE_S_MAX = 3.0
PAUSING_MAX = 1_024  # calls that may pause before their refusal; further ones are refused at once
BUSY = "the leader is busy and has not begun this call; try again in a few seconds"

# The methods that clients need to connect, and that operators need to see an overload and end it.
ALWAYS_ADMITTED = frozenset(
    {"GetContext", "CheckTenants", "RenewContext", "GetCaller", "GetCluster", "ListNodes", "ListAlerts", "Doctor"}
    | {"ListProblems", "RaftStatus", "ReadMetrics", "TransferLeadership", "RevokeAccount", "RevokeToken"}
    | {"ExchangeReports", "ListRegions", "RemoveRegion"}
)


class BusyGate:
    """Throttles one voter's calls while it is a busy leader. Streams are exempt, as clients cannot retry them."""

    def __init__(self, voter: VoterContext) -> None:
        self._voter = voter
        self._admin_bucket = LeakyBucket(BURST_S)
        self._non_admin_bucket = LeakyBucket(BURST_S)
        self._group_buckets: dict[str, LeakyBucket] = {}
        self._light_bucket = LeakyBucket(LIGHT_BURST_S)
        self._pausing_count = 0

    async def admit(self, method: Method, group: str) -> None:
        """Waits until a call may begin, or raises Refused (EXHAUSTED).

        `group` names the tenant or caller that the call is charged to, and is empty for admins.
        """
        if method.is_stream or method.descriptor.name in ALWAYS_ADMITTED or not self._is_busy():
            return
        if group and self._passes_as_light(group):
            return
        bucket = self._non_admin_bucket if group else self._admin_bucket
        if bucket.paid_until_s <= trio.current_time() + WAIT_S_MAX:
            await trio.sleep_until(bucket.charge(1 / CALLS_PER_SECOND_WHILE_BUSY))
            return
        if self._pausing_count < PAUSING_MAX:
            self._pausing_count += 1
            try:
                await trio.sleep(random.uniform(REFUSAL_PAUSE_S_MIN, REFUSAL_PAUSE_S_MAX))  # noqa: S311
            finally:
                self._pausing_count -= 1
        if self._is_busy():
            raise Refused(BUSY, Kind.EXHAUSTED, TOO_FAST)

    def _passes_as_light(self, group: str) -> bool:
        now_s = trio.current_time()
        if self._light_bucket.paid_until_s >= now_s:
            return False
        if group not in self._group_buckets:
            self._group_buckets = {key: bucket for key, bucket in self._group_buckets.items() if not bucket.is_idle}
        group_bucket = self._group_buckets.setdefault(group, LeakyBucket(LIGHT_BURST_S))
        if group_bucket.paid_until_s >= now_s:
            return False
        group_bucket.charge(1 / LIGHT_CALLS_PER_SECOND)
        self._light_bucket.charge(1 / (LIGHT_CALLS_PER_SECOND * LIGHT_TENANTS_AT_ONCE))
        return True

    def _is_busy(self) -> bool:
        leader_state = self._voter.leadership.current
        return leader_state is not None and leader_state.is_busy()
