"""Encrypts the environment variables of services in an upgraded cluster, as plan.py decides."""

from __future__ import annotations

from daemon.leader.context import VoterContext
from daemon.leader.loops import Loop, changes_to
from daemon.leader.variable_keys import variable_cipher
from daemon.workloads.variables.plan import has_clear_variables, plan_upgrade

POLL_INTERVAL_S = 60.0


def sealing_loop(voter: VoterContext) -> Loop:
    async def work() -> float | None:
        if not has_clear_variables(voter.store):
            return None
        await voter.leading().writer.commit(
            lambda draft: plan_upgrade(draft, variable_cipher(draft.store, voter.identity))
        )
        return 0

    return Loop("encryption of variables", POLL_INTERVAL_S, work, wakes=changes_to("clusters"), share_max=0.2)
