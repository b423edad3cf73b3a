"""Restarts the services of an app in name order, each once the one before it works again. Pure.

`GOING` means in progress. `Admit` runs a plan with the rights of the account that requested the restart.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial

from daemon.node.errors import Kind, Refused
from daemon.state.causes import Admit, Cause
from daemon.state.draft import Draft
from daemon.state.lookup import find_app
from daemon.state.releases import find_release, services_of
from daemon.state.tasks.services import is_job
from daemon.workloads.commands.restart import restart_service
from daemon.workloads.commands.stopping import plan_start
from daemon.workloads.releases.outcome import DONE, GOING, MESSAGE_CHARACTERS_MAX, Judge, Outcome
from proto.control_pb2 import RestartReply, ServicesRequest
from proto.objects_pb2 import App, Service
from proto.releases_pb2 import Release
from proto.rollouts_pb2 import AppRestart, Author
from proto.rules.levels import ORDER_LEVEL


def is_restarting(app: App) -> bool:
    return app.HasField("restart") and not app.restart.failure


def plan_app_restart(draft: Draft, name: str, actor: str, author: Author) -> RestartReply:
    """Stores a request to restart the app, replacing any earlier one, and restarts the first service.

    Raises Refused.
    """
    draft.require_feature_level(ORDER_LEVEL)
    app = draft.edit(find_app(draft.store, name))
    services = services_of(draft.store, app)
    stopped_names = [key for key, service in services.items() if service.stopped]
    running_names = sorted(key for key, service in services.items() if _can_restart(service))
    if not (stopped_names or running_names):
        raise Refused(f"{name} has no service to restart; `fairway trigger` runs a job", Kind.NOT_POSSIBLE)
    app.restart.CopyFrom(AppRestart(waiting=running_names, actor=actor, author=author, release=app.release))
    reply = RestartReply()
    if stopped_names:
        reply.started.extend(plan_start(draft, ServicesRequest(app=name, names=stopped_names)))
        _wait_for(draft, app, [services[key] for key in stopped_names if not is_job(services[key].spec)])
    else:
        _restart_next(draft, app)
    reply.services.extend(filter(None, (draft.get(Service, services[key].meta.id) for key in running_names)))
    return reply


def plan_restart_step(draft: Draft, app_id: str, admit: Admit) -> None:
    """Restarts the next service if its turn has come, or records why the others will not be restarted."""
    app = draft.store.get(App, app_id)
    if app is None or not is_restarting(app):
        return
    if app.release != app.restart.release and find_release(draft.store, app).state == Release.STATE_GOING:
        return  # a later deploy is in progress, and takes precedence
    outcome = _outcome(draft, app)
    if outcome.state == Release.STATE_FAILED:
        draft.edit(app).restart.failure = outcome.message[:MESSAGE_CHARACTERS_MAX]
    elif outcome == DONE:
        cause = Cause("restart-tasks", app.meta.tenant, app.meta.name, app.restart.actor, app.restart.author)
        try:
            admit(draft, cause, partial(_restart_next_for_requester, app))
        except Refused as refused:
            restart = draft.edit(app).restart
            restart.failure = refused.message[:MESSAGE_CHARACTERS_MAX]
            restart.refused = True


def _can_restart(service: Service) -> bool:
    return not service.stopped and not is_job(service.spec)


def _restart_next_for_requester(app: App, draft: Draft) -> None:
    _restart_next(draft, draft.edit(app))
    for service in filter(None, draft.changed(Service).values()):
        rollout = draft.edit(service).rollout
        rollout.actor = app.restart.actor
        rollout.author.CopyFrom(app.restart.author)


def _restart_next(draft: Draft, app: App) -> None:
    """Restarts the next service, skipping those that were stopped or removed meanwhile. Raises Refused.

    `app` is the draft's editable copy.
    """
    services = services_of(draft.store, app)
    remaining = [name for name in app.restart.waiting if name in services and _can_restart(services[name])]
    app.restart.waiting[:] = remaining[1:]
    _wait_for(draft, app, [restart_service(draft, services[remaining[0]]).service] if remaining else [])


def _wait_for(draft: Draft, app: App, services: Iterable[Service]) -> None:
    """Makes the next step wait for these services, or clears the request if no step is left."""
    if not app.restart.waiting:
        app.ClearField("restart")
        return
    app.restart.awaited.clear()
    app.restart.awaited.update({service.meta.name: service.generation for service in services})
    app.restart.step_unix_ms = draft.now_unix_ms


def _outcome(draft: Draft, app: App) -> Outcome:
    """Evaluates the last step as if it were a release of the awaited services."""
    awaited = app.restart.awaited
    step = Release(state=Release.STATE_GOING, changed=sorted(awaited))
    step.meta.created_unix_ms = app.restart.step_unix_ms
    for name, generation in awaited.items():
        step.services[name].generation = generation
    services = services_of(draft.store, app)
    evaluator = Judge(draft.store, services, step, draft.now_unix_ms, settle=True, jumped_unix_ms=draft.jumped_unix_ms)
    outcomes = {name: evaluator.service(services[name]) for name in step.changed if name in services}
    for name, outcome in outcomes.items():
        if outcome not in (GOING, DONE):  # it has failed, or has waited too long
            return Outcome(Release.STATE_FAILED, f"{name}: {outcome.message}")
    return GOING if GOING in outcomes.values() else DONE
