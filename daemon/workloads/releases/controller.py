"""Advances and evaluates the releases that are under way (`GOING`), as steps.py, plan.py and reverts.py decide.

A release's *steps* move routes and ports to its new services, and remove the services that it lacks. A service is *in
transition* until those steps are done. A *revert* is the automatic rollback of one service. `Admit` runs a plan with
the rights of the account that caused it.
"""

from __future__ import annotations

from functools import partial

from daemon.leader.context import VoterContext
from daemon.leader.loops import Loop, changes_to
from daemon.leader.orchestration.services.rollout import is_reverting
from daemon.leader.variable_keys import variable_cipher
from daemon.leader.writer import Writer
from daemon.state.causes import Admit
from daemon.state.draft import Draft
from daemon.state.releases import current_release
from daemon.state.transitions import in_transition
from daemon.workloads.releases.plan import plan_outcome, undecided_releases
from daemon.workloads.releases.reverts import plan_automatic_revert
from daemon.workloads.releases.steps import plan_steps
from proto.objects_pb2 import App, Service
from proto.process.fault_boundary import NO_BOUNDARY, FaultBoundary, RoundFaultBoundary
from proto.releases_pb2 import Release
from raft.store import ChangeBatch

NAME = "releases"
REVERTS = "rollbacks of services"
GOING_POLL_S = 1.0
POLL_INTERVAL_S = 30.0  # for a failed release, which may still become healthy


def release_loop(voter: VoterContext, admit: Admit) -> Loop:
    boundary = RoundFaultBoundary(NAME)

    async def work() -> float | None:
        store = voter.store
        apps = {app.meta.id for app, _ in undecided_releases(store)}
        apps.update(app.meta.id for app in store.table(App).where(_has_steps))
        for service in store.table(Service).where(in_transition):
            apps.add((store.table(App).unique("name", (service.meta.tenant, service.app)) or App()).meta.id)
        has_timer = [await advance_release(voter, app_id, admit, boundary) for app_id in sorted(apps)]
        is_in_progress = any(release.state == Release.STATE_GOING for _, release in undecided_releases(store))
        return GOING_POLL_S if is_in_progress or any(has_timer) else None

    def wakes(batch: ChangeBatch) -> bool:
        tables = ("releases", "services", "tasks") if voter.store.table(Service).where(in_transition) else ("releases",)
        return changes_to(*tables)(batch)

    return Loop(NAME, POLL_INTERVAL_S, work, wakes=wakes, settle_s=GOING_POLL_S, share_max=0.05, boundary=boundary)


async def advance_release(
    voter: VoterContext, app_id: str, admit: Admit, boundary: FaultBoundary = NO_BOUNDARY
) -> bool:
    """Takes the due steps of an app's release, and evaluates it. Returns whether another step is scheduled soon."""

    def steps(draft: Draft) -> bool:
        draft.boundary = boundary
        draft.isolate(app_id, plan_steps, draft, app_id)
        return draft.wake_at_unix_ms is not None

    def evaluate(draft: Draft) -> None:
        draft.boundary = boundary
        release = current_release(draft.store, draft.store.get(App, app_id) or App())
        draft.isolate(app_id, plan_outcome, draft, release.meta.id, variable_cipher(draft.store, voter.identity), admit)

    writer = voter.leading().writer
    await writer.commit(steps)
    await writer.commit(evaluate)
    return await writer.commit(steps)


def revert_loop(writer: Writer, admit: Admit) -> Loop:
    boundary = RoundFaultBoundary(REVERTS)

    def plan(service_id: str, draft: Draft) -> None:
        draft.boundary = boundary
        draft.isolate(service_id, plan_automatic_revert, draft, service_id, admit)

    async def work() -> None:
        for service in writer.store.table(Service).where(is_reverting):
            await writer.commit(partial(plan, service.meta.id))

    def wakes(batch: ChangeBatch) -> bool:
        return any(isinstance(change.after, Service) and is_reverting(change.after) for change in batch.changes)

    return Loop(REVERTS, POLL_INTERVAL_S, work, wakes=wakes, boundary=boundary)


def _has_steps(app: App) -> bool:
    return bool(app.starting)
