"""Runs the leader's loops that advance restarts of apps and clones of volumes.

`Admit` runs a plan with the rights of the account that requested it. A fault boundary records an error of one object,
so that the others are still planned.
"""

from __future__ import annotations

from functools import partial

from daemon.leader.loops import Loop, any_of
from daemon.leader.writer import Writer
from daemon.state.causes import Admit
from daemon.state.draft import Draft
from daemon.workloads.commands.clones import is_cloning, plan_clones
from daemon.workloads.releases.app_restart import is_restarting, plan_restart_step
from proto.objects_pb2 import App, Volume
from proto.process.fault_boundary import RoundFaultBoundary

POLL_INTERVAL_S = 1.0


def restart_loop(writer: Writer, admit: Admit) -> Loop:
    boundary = RoundFaultBoundary("restarts")

    def plan(app_id: str, draft: Draft) -> None:
        draft.boundary = boundary
        draft.isolate(app_id, plan_restart_step, draft, app_id, admit)

    async def work() -> None:
        for app in list(writer.store.table(App).where(is_restarting)):
            await writer.commit(partial(plan, app.meta.id))

    return Loop("restarts", POLL_INTERVAL_S, work, needed=any_of(App, is_restarting), boundary=boundary)


def clone_loop(writer: Writer) -> Loop:
    boundary = RoundFaultBoundary("clones")

    def plan(draft: Draft) -> None:
        draft.boundary = boundary
        plan_clones(draft)

    work = partial(writer.commit, plan)
    return Loop("clones", POLL_INTERVAL_S, work, needed=any_of(Volume, is_cloning), boundary=boundary)
