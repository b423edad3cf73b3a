"""Removes the previews that have expired, as plan.py decides."""

from __future__ import annotations

from daemon.leader.loops import Loop, any_of
from daemon.leader.writer import Writer
from daemon.state.draft import Draft
from daemon.workloads.previews.plan import is_preview, plan_expiry
from proto.objects_pb2 import App
from proto.process.fault_boundary import RoundFaultBoundary

NAME = "previews"
POLL_INTERVAL_S = 30.0


def expiry_loop(writer: Writer) -> Loop:
    boundary = RoundFaultBoundary(NAME)

    def plan(draft: Draft) -> None:
        draft.boundary = boundary
        plan_expiry(draft)

    return Loop(NAME, POLL_INTERVAL_S, lambda: writer.commit(plan), needed=any_of(App, is_preview), boundary=boundary)
