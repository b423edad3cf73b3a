"""Runs the leader's loop that removes expired previews (temporary apps), as plan.py decides.

Their lifetime is measured by the monotonic clock.
"""

from __future__ import annotations

from daemon.leader.loops import Loop, any_of
from daemon.leader.writer import Writer
from daemon.state.draft import Draft
from daemon.workloads.previews.plan import Expiry, expiry_of, is_preview, plan_expiry, time_left_ms
from proto.objects_pb2 import App
from proto.process import clock
from proto.process.fault_boundary import RoundFaultBoundary

NAME = "previews"
POLL_INTERVAL_S = 30.0


def expiry_loop(writer: Writer) -> Loop:
    boundary = RoundFaultBoundary(NAME)
    deadlines_s: dict[Expiry, float] = {}

    def plan(draft: Draft) -> None:
        nonlocal deadlines_s
        now_s = clock.monotonic_s()
        deadlines_s = {
            expiry_of(app): deadlines_s.get(expiry_of(app), now_s + time_left_ms(app, draft.now_unix_ms) / 1000)
            for app in draft.store.table(App).where(is_preview)
        }
        draft.boundary = boundary
        plan_expiry(draft, {expiry for expiry, deadline_s in deadlines_s.items() if deadline_s <= now_s})

    return Loop(NAME, POLL_INTERVAL_S, lambda: writer.commit(plan), needed=any_of(App, is_preview), boundary=boundary)
