"""Implements the control API's methods with which a command learns whether its change has worked and is served.

A *fault* is an error that the leader hit while it planned a service's tasks. A host *confirms* a store revision by
reporting that it has applied it.
"""

from __future__ import annotations

from collections.abc import Callable

import trio

from daemon.access.call import Call
from daemon.access.on_behalf import admit
from daemon.node.errors import Kind, Refused
from daemon.node.rpc.service import Send
from daemon.state import lookup
from daemon.state.slots.primaries import why_without_primary
from daemon.workloads.deploy.serving import (
    affects_services,
    awaits_own_certificate,
    check_app_serving,
    needs_other_hosts,
)
from daemon.workloads.releases.controller import advance_release
from daemon.workloads.releases.listing import verdict_on
from daemon.workloads.releases.verdict import Judgement, judge_change
from proto.faults_pb2 import CheckServingReply, CheckServingRequest, PlannerFault
from proto.objects_pb2 import Service, Task
from proto.process import clock
from proto.releases_pb2 import Release
from proto.verdicts_pb2 import Verdict, VerdictRequest
from raft.view import unfiltered
from raft.watch import ChangeBatch

WAIT_S_MAX = 5.0  # for each step
POLL_INTERVAL_S_MIN = 0.01
POLL_INTERVAL_S_MAX = 0.2
VERDICT_PAUSE_S_MIN = 0.05  # between two verdicts on a change
VERDICT_PAUSE_S_MAX = 1.0
VERDICT_SHARE_MAX = 0.1  # of the leader's time, for one watch


class ControlServing:
    """Runs on the leader."""

    async def watch_verdict(self, request: VerdictRequest, call: Call, send: Send) -> None:
        store = await call.current_store()
        if request.waited_ms < 0 or request.settle_ms < 0:
            raise Refused("`waited_ms` and `settle_ms` cannot be negative")
        began_s = clock.monotonic_s() - request.waited_ms / 1000

        def judge() -> Judgement:
            jumped_unix_ms = call.leading().clock_jumps.last_unix_ms()  # raises if this host no longer leads
            now_unix_ms = clock.unix_ms()
            waited_ms = round(1000 * (clock.monotonic_s() - began_s))  # so that a jump of the clock ends no time limit
            return judge_change(store, request, now_unix_ms - waited_ms, now_unix_ms, jumped_unix_ms)

        last_verdict: Verdict | None = None
        async with unfiltered(store).watch() as batches:
            while True:
                batches.take()
                round_s = clock.monotonic_s()
                judgement = judge()
                pause_s = max((clock.monotonic_s() - round_s) / VERDICT_SHARE_MAX, VERDICT_PAUSE_S_MIN)
                if judgement.due_app_id:  # at once, since the loop of the releases would take up to a second
                    await advance_release(call, judgement.due_app_id, admit)
                    judgement = judge()
                if judgement.verdict != last_verdict:
                    await send(last_verdict := judgement.verdict)
                if judgement.verdict.state != Verdict.STATE_GOING:
                    return
                wait_s = VERDICT_PAUSE_S_MAX
                if judgement.wake_at_unix_ms is not None:
                    wait_s = min(wait_s, max(judgement.wake_at_unix_ms + 1 - clock.unix_ms(), 1) / 1000)
                with trio.move_on_after(wait_s):
                    await trio.sleep(pause_s)
                    async for batch in batches:
                        if _concerns(batch, request.app):
                            break
                await call.meter.pay()  # waits as long as the caller's rate limit requires

    async def check_serving(self, request: CheckServingRequest, call: Call) -> CheckServingReply:
        store = await call.current_store()
        leading = call.leading()
        if request.release:  # from a client before 0.20
            app = lookup.find_app(store, request.app)
            await advance_release(call, app.meta.id, admit)
            return CheckServingReply(verdict=verdict_on(call.store, app, request.release), revision=call.store.revision)
        services = [service for service in lookup.find_services(store, "", request.app) if not service.removing]
        if not services:
            raise Refused(f"there is no app {request.app!r}; `fairway ls` lists them", Kind.NOT_FOUND)
        services = [service for service in services if not service.stopped]
        revision = store.revision

        def faults() -> list[PlannerFault]:
            return [
                fault for fault in leading.faults.current(store).values() if affects_services(store, fault, services)
            ]

        if any(map(needs_other_hosts, services)):
            await _wait(lambda: not any(why_without_primary(store, service) for service in services))
            await _wait(lambda: not awaits_own_certificate(store, services))
            revision = store.revision
            await _wait(lambda: leading.sessions.ask_to_confirm(revision))
            await _wait(lambda: not leading.sessions.awaits_confirmation(revision))
        if faults():  # the faults may be left over from the previous version
            await _wait(lambda: leading.orchestrator.has_finished(revision) or not faults())
        confirmed = leading.sessions.confirmed(revision)
        return check_app_serving(store, services, faults(), confirmed)


def _concerns(batch: ChangeBatch, app: str) -> bool:
    changed = (change.after or change.before for change in batch.changes)
    return batch.resync or any(
        isinstance(stored, Task | Service | Release | PlannerFault) and stored.app == app for stored in changed
    )


async def _wait(condition: Callable[[], bool]) -> None:
    """Returns when the condition holds, or after WAIT_S_MAX."""
    interval_s = POLL_INTERVAL_S_MIN
    with trio.move_on_after(WAIT_S_MAX):
        while not condition():
            await trio.sleep(interval_s)
            interval_s = min(interval_s * 1.5, POLL_INTERVAL_S_MAX)
