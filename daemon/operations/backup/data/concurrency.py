"""Limits how many backups, or restores, a host runs at once, so that no target or tenant can starve the others."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from weakref import WeakValueDictionary

import trio

from proto.process.fair_slots import FairSlots

PER_TARGET_MAX = 2  # for each tenant
PER_TENANT_MAX = 3
PER_HOST_MAX = 5


class ConcurrencyLimit:
    def __init__(self) -> None:
        self._host_slots = FairSlots(PER_HOST_MAX)
        self._tenant_slots = WeakValueDictionary[str, FairSlots]()
        self._target_limiters = WeakValueDictionary[tuple[str, str], trio.CapacityLimiter]()

    @contextlib.asynccontextmanager
    async def taken(self, tenant: str, target: str) -> AsyncIterator[None]:
        target_limiter = self._target_limiters.setdefault((tenant, target), trio.CapacityLimiter(PER_TARGET_MAX))
        tenant_slots = self._tenant_slots.setdefault(tenant, FairSlots(PER_TENANT_MAX))
        async with target_limiter, tenant_slots.taken(target), self._host_slots.taken(tenant):
            yield
