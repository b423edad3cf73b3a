"""Implements the control API's method with which a deploy checks that its release has succeeded and receives traffic.

A *fault* is an error that the leader hit while it planned a service's tasks. A host *confirms* a store revision by
reporting that it has applied it. A release's `verdict` says whether it has succeeded or failed.
"""

from __future__ import annotations

from collections.abc import Callable

import trio

from daemon.access.call import Call
from daemon.access.on_behalf import admit
from daemon.node.errors import Kind, Refused
from daemon.state import lookup
from daemon.state.primaries import why_without_primary
from daemon.workloads.deploy.serving import (
    affects_services,
    awaits_own_certificate,
    check_app_serving,
    needs_other_hosts,
)
from daemon.workloads.releases.controller import advance_release
from daemon.workloads.releases.listing import verdict_on
from proto.faults_pb2 import CheckServingReply, CheckServingRequest, PlannerFault

WAIT_S_MAX = 5.0  # for each step
POLL_INTERVAL_S_MIN = 0.01
POLL_INTERVAL_S_MAX = 0.2


class ControlServing:
    """Runs on the leader."""

    async def check_serving(self, request: CheckServingRequest, call: Call) -> CheckServingReply:
        store = await call.current_store()
        leading = call.leading()
        if request.release:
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


async def _wait(condition: Callable[[], bool]) -> None:
    """Returns when the condition holds, or after WAIT_S_MAX."""
    interval_s = POLL_INTERVAL_S_MIN
    with trio.move_on_after(WAIT_S_MAX):
        while not condition():
            await trio.sleep(interval_s)
            interval_s = min(interval_s * 1.5, POLL_INTERVAL_S_MAX)
