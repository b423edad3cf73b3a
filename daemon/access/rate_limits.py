"""Limits the calls and streams of each non-admin caller and of each tenant, so that none of them starves the others.

One thread serves all callers. Whoever is above the rate is slowed down rather than refused, since a client that is
refused at once only calls again sooner.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import AsyncIterator, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

import trio

from daemon.access.rights import Rights, rights_of
from daemon.node.errors import Kind, Refused
from daemon.node.rpc.caller import Caller
from daemon.node.rpc.service import Method
from daemon.state.quota import quota_of
from proto.process import clock
from proto.process.leaky_bucket import LeakyBucket
from proto.rules.callers import ServedBy
from proto.rules.metadata import TOO_FAST
from raft.store import Store
from spec.app import DEFAULT_TENANT

CALLS_PER_SECOND_DEFAULT = 50
STREAMS_DEFAULT = 128
TENANT_FACTOR = 2  # the limits for all callers of a tenant together are this multiple of one caller's
BURST_S = 10.0  # a caller may save up this many seconds' worth of unused calls
WAIT_S_MAX = 10.0
REFUSAL_PAUSE_S = 2.0
BUDGETS_KEPT_MIN = 1_000  # idle budgets are dropped once there are this many

# Costs, in units of one ordinary call.
CHANGE_COST = 50  # a change is planned and committed, and then hosts act on it
IMAGE_COST = 10  # per load or pull; a deploy makes one for each image, and mostly finds it present
MESSAGE_COST = 0.1
BYTES_PER_CALL = 10 << 10
RAW_BYTES_PER_CALL = 1 << 20  # for file and terminal data, which are forwarded unread

LIMITED = "rate limit"  # code of a refusal for too many streams
_IMAGE_METHODS = ("LoadImage", "PullImage", "CheckImages")


@dataclass
class _Budget:
    owner: str  # as named in messages
    calls_per_second: float = 0.0
    streams_max: int = 0
    streams: float = 0
    users: int = 0  # calls in progress
    bucket: LeakyBucket = field(default_factory=lambda: LeakyBucket(BURST_S))
    changing: trio.Lock = field(default_factory=trio.Lock)

    def charge(self, cost: float) -> float:
        """Charges the cost, and returns the time at which it is paid off."""
        return self.bucket.charge(cost / self.calls_per_second)

    async def pay(self, cost: float) -> None:
        if (until_s := self.charge(cost)) > trio.current_time():
            await trio.sleep_until(until_s)

    async def pay_for_change(self) -> None:
        """Pays for one change at a time, so that other calls wait behind one change at most. Raises Refused."""
        with trio.move_on_after(WAIT_S_MAX) as wait_scope:
            async with self.changing:
                wait_scope.deadline = math.inf
                await self.pay(CHANGE_COST)
        if wait_scope.cancelled_caught:
            raise self._too_fast()

    def check(self, streams: float) -> None:
        """Raises Refused if there would be too many streams, or the wait would be too long."""
        if streams and self.streams + streams > self.streams_max:
            problem = f"{self.owner} has reached its limit of {self.streams_max} open streams; close some"
            raise Refused(f"{problem}, or ask an admin to raise the quota", Kind.EXHAUSTED, LIMITED)
        if self.bucket.paid_until_s > trio.current_time() + WAIT_S_MAX:
            raise self._too_fast()

    def _too_fast(self) -> Refused:
        problem = f"{self.owner} is far above its limit of {self.calls_per_second:g} calls a second; try again later"
        return Refused(f"{problem}, or ask an admin to raise the quota", Kind.EXHAUSTED, TOO_FAST)


@dataclass(frozen=True)
class Meter:
    """Charges one call to its budgets. An admin's meter has none, and never waits."""

    budgets: Sequence[_Budget] = ()

    @property
    def share(self) -> str:
        """Returns the owner of the call's widest budget: its tenant or else its caller. It is empty for an admin."""
        return self.budgets[-1].owner if self.budgets else ""

    @contextlib.contextmanager
    def holding(self, streams: float) -> Iterator[None]:
        """Counts a call and its streams against the budgets while it runs. Raises Refused (EXHAUSTED) at a limit."""
        for budget in self.budgets:
            budget.check(streams)
        for budget in self.budgets:
            budget.users += 1
            budget.streams += streams
        try:
            yield
        finally:
            for budget in self.budgets:
                budget.users -= 1
                budget.streams -= streams

    async def pay(self, cost: float = 1.0) -> None:
        for budget in self.budgets:  # one by one, so that a caller over its own limit does not hold up its tenant
            await budget.pay(cost)

    async def pay_for(self, message: Any) -> None:
        if self.budgets:
            await self.pay(_cost_of(message))

    def charge_for(self, reply: Any) -> None:
        """Charges for a reply without waiting: the work is done, so the caller's next call waits."""
        for budget in self.budgets:
            budget.charge(_cost_of(reply))


class Limits:
    """Holds the rate-limit budgets of one voter."""

    def __init__(self) -> None:
        self._budgets: dict[str, _Budget] = {}
        self._sweep_at = BUDGETS_KEPT_MIN

    @contextlib.asynccontextmanager
    async def metered(self, store: Store, method: Method, caller: Caller) -> AsyncIterator[Meter]:
        """Waits until a call may begin. Raises Refused (EXHAUSTED)."""
        rights = _limited_rights(store, caller)
        if rights is None:
            yield Meter()
            return
        tenants = {grant.tenant for grant in rights.grants}
        tenant = tenants.pop() if len(tenants) == 1 else ""
        quota = quota_of(store, tenant or DEFAULT_TENANT)
        rate = quota.calls_per_second or CALLS_PER_SECOND_DEFAULT
        streams = quota.streams if quota.HasField("streams") else STREAMS_DEFAULT
        self._sweep()
        # Another region (a linked cluster) can forward calls under any caller's name, so those calls share one budget.
        # The region's own calls have a separate one.
        owner = (
            f"everybody from {rights.forwarding_region}"
            if rights.forwarding_region not in ("", rights.actor)
            else rights.actor
        )
        budgets = [self._budget(owner, rate, streams)]
        if tenant and owner != rights.forwarding_region:
            budgets.append(self._budget(f"tenant {tenant}", rate * TENANT_FACTOR, streams * TENANT_FACTOR))
        meter = Meter(budgets)
        with contextlib.ExitStack() as stack:
            try:
                stack.enter_context(meter.holding(method.is_stream))
            except Refused:
                await trio.sleep(REFUSAL_PAUSE_S)
                raise
            if method.descriptor.name in _IMAGE_METHODS:
                await meter.pay(IMAGE_COST)
            elif method.rule.mutates and method.rule.served_by is ServedBy.LEADER:
                for budget in budgets:
                    await budget.pay_for_change()
            else:
                await meter.pay()
            yield meter

    def _budget(self, owner: str, calls_per_second: float, streams_max: int) -> _Budget:
        budget = self._budgets.setdefault(owner, _Budget(owner))
        budget.calls_per_second = calls_per_second
        budget.streams_max = streams_max
        return budget

    def _sweep(self) -> None:
        if len(self._budgets) >= self._sweep_at:
            self._budgets = {
                key: budget for key, budget in self._budgets.items() if budget.users or not budget.bucket.is_idle
            }
            self._sweep_at = max(2 * len(self._budgets), BUDGETS_KEPT_MIN)


def _limited_rights(store: Store, caller: Caller) -> Rights | None:
    """Returns the caller's rights, or None for an admin."""
    try:
        rights = rights_of(store, caller.peer, clock.unix_ms())
    except Refused:  # the caller is refused later, after it has waited for the rate limit
        return Rights(caller.actor, ())
    return None if rights.is_admin else rights


def _cost_of(message: Any) -> float:
    if message is None:
        return 0.0
    raw_bytes = sum(len(value) for _, value in message.ListFields() if isinstance(value, bytes))
    return MESSAGE_COST + float(message.ByteSize() - raw_bytes) / BYTES_PER_CALL + raw_bytes / RAW_BYTES_PER_CALL
