"""Limits how many backups, or restores, a host runs at once. No target or tenant can take all slots."""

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
        self._of_host = FairSlots(PER_HOST_MAX)
        self._of_tenants = WeakValueDictionary[str, FairSlots]()
        self._of_targets = WeakValueDictionary[tuple[str, str], trio.CapacityLimiter]()

    @contextlib.asynccontextmanager
    async def taken(self, tenant: str, target: str) -> AsyncIterator[None]:
        of_target = self._of_targets.setdefault((tenant, target), trio.CapacityLimiter(PER_TARGET_MAX))
        of_tenant = self._of_tenants.setdefault(tenant, FairSlots(PER_TENANT_MAX))
        async with of_target, of_tenant.taken(target), self._of_host.taken(tenant):
            yield
