"""Follows the releases that are under way, as plan.py decides."""

from __future__ import annotations

from functools import partial

from daemon.leader.context import VoterContext
from daemon.leader.loops import Loop, changes_to
from daemon.leader.variable_keys import variable_cipher
from daemon.state.draft import Draft
from daemon.workloads.releases.plan import AdmitRollback, plan_outcome, undecided_releases
from proto.process.fault_boundary import RoundFaultBoundary
from proto.releases_pb2 import Release

NAME = "releases"
GOING_POLL_S = 1.0
POLL_INTERVAL_S = 30.0  # for a failed release, which may work after all


def release_loop(voter: VoterContext, admit: AdmitRollback) -> Loop:
    boundary = RoundFaultBoundary(NAME)

    def plan(app_id: str, release_id: str, draft: Draft) -> None:
        draft.boundary = boundary
        draft.isolate(app_id, plan_outcome, draft, release_id, variable_cipher(draft.store, voter.identity), admit)

    async def work() -> float | None:
        for app, release in undecided_releases(voter.store):
            await voter.leading().writer.commit(partial(plan, app.meta.id, release.meta.id))
        going = any(each.state == Release.STATE_GOING for _, each in undecided_releases(voter.store))
        return GOING_POLL_S if going else None

    wakes = changes_to("releases")
    return Loop(NAME, POLL_INTERVAL_S, work, wakes=wakes, settle_s=GOING_POLL_S, share_max=0.05, boundary=boundary)
