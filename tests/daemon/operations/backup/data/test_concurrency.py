"""How the backups of a host share its places."""

from __future__ import annotations

from collections import Counter

import trio
import trio.testing

from daemon.operations.backup.data.concurrency import PER_TENANT_MAX, ConcurrencyLimit


def test_a_tenant_whose_backups_hang_leaves_places_to_the_others() -> None:
    begun = Counter[str]()

    async def hang(turns: ConcurrencyLimit, tenant: str, target: str) -> None:
        async with turns.taken(tenant, target):
            begun[tenant] += 1
            await trio.sleep_forever()

    async def main() -> None:
        turns = ConcurrencyLimit()
        async with trio.open_nursery() as nursery:
            for number, tenant in enumerate([*["red"] * 10, "blue"]):
                nursery.start_soon(hang, turns, tenant, f"target-{number % 3}")
                await trio.testing.wait_all_tasks_blocked()
            assert begun == {"red": PER_TENANT_MAX, "blue": 1}
            nursery.cancel_scope.cancel()

    trio.run(main)
