"""Admits few calls while the leader is busy, so that it can catch up. The others are told to try again.

A tenant that makes few calls has a lane of its own, so that another tenant's flood does not hold up its deploy.
"""

from __future__ import annotations

import random

import trio

from daemon.leader.context import VoterContext
from daemon.node.errors import Kind, Refused
from daemon.node.rpc.service import Method
from proto.process.leaky_bucket import LeakyBucket
from proto.rules.metadata import TOO_FAST

CALLS_PER_SECOND_WHILE_BUSY = 2  # of admins, and as many of all others
BURST_S = 2.0
LIGHT_CALLS_PER_SECOND = 1  # of one tenant in that lane
LIGHT_BURST_S = 20.0
LIGHT_TENANTS_AT_ONCE = 4  # the lane carries the calls of so many
WAIT_S_MAX = 2.0
REFUSAL_PAUSE_S_MIN = 1.0  # clients call again as soon as they are refused
REFUSAL_PAUSE_S_MAX = 3.0
PAUSING_MAX = 1_024  # calls; further ones are refused at once
BUSY = "the leader is busy and has not begun this call; try again in a few seconds"

# What clients need to connect, and operators to see an overload and to end it.
ALWAYS_ADMITTED = frozenset(
    {"GetContext", "CheckTenants", "RenewContext", "GetCaller", "GetCluster", "ListNodes", "ListAlerts", "Doctor"}
    | {"ListProblems", "RaftStatus", "ReadMetrics", "TransferLeadership", "RevokeAccount", "RevokeToken"}
    | {"ExchangeReports", "ListRegions", "RemoveRegion"}
)


class BusyGate:
    """Throttles the calls of one voter while it is a busy leader. Streams pass, since clients cannot repeat them."""

    def __init__(self, voter: VoterContext) -> None:
        self._voter = voter
        self._of_admins = LeakyBucket(BURST_S)
        self._of_others = LeakyBucket(BURST_S)
        self._of_shares: dict[str, LeakyBucket] = {}
        self._light = LeakyBucket(LIGHT_BURST_S)
        self._pausing = 0

    async def admit(self, method: Method, share: str) -> None:
        """Waits until a call may begin. `share` is as in `Meter`, and empty for admins. Raises Refused (EXHAUSTED)."""
        if method.is_stream or method.descriptor.name in ALWAYS_ADMITTED or not self._is_busy():
            return
        if share and self._passes_as_light(share):
            return
        bucket = self._of_others if share else self._of_admins
        if bucket.paid_until_s <= trio.current_time() + WAIT_S_MAX:
            await trio.sleep_until(bucket.charge(1 / CALLS_PER_SECOND_WHILE_BUSY))
            return
        if self._pausing < PAUSING_MAX:
            self._pausing += 1
            try:
                await trio.sleep(random.uniform(REFUSAL_PAUSE_S_MIN, REFUSAL_PAUSE_S_MAX))  # noqa: S311
            finally:
                self._pausing -= 1
        if self._is_busy():
            raise Refused(BUSY, Kind.EXHAUSTED, TOO_FAST)

    def _passes_as_light(self, share: str) -> bool:
        now_s = trio.current_time()
        if self._light.paid_until_s >= now_s:
            return False
        if share not in self._of_shares:
            self._of_shares = {key: bucket for key, bucket in self._of_shares.items() if not bucket.is_idle}
        own = self._of_shares.setdefault(share, LeakyBucket(LIGHT_BURST_S))
        if own.paid_until_s >= now_s:
            return False
        own.charge(1 / LIGHT_CALLS_PER_SECOND)
        self._light.charge(1 / (LIGHT_CALLS_PER_SECOND * LIGHT_TENANTS_AT_ONCE))
        return True

    def _is_busy(self) -> bool:
        leading = self._voter.leadership.current
        return leading is not None and leading.is_busy()
