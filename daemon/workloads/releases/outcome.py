"""Evaluates whether a release (a numbered version of an app) has succeeded, has failed or is still under way. Pure.

`GOING` means under way. The *switch* is the moment at which routes, ports and schedules pass to the release's new
services. A *generation* is the number of a service's version. A *skipped* service is a job or migration that a rollback
restored without running it. A *kept* task is one that stays on a host that is cut off. A *spared* task is unhealthy but
not replaced. A *wanted* task is one whose desired state is running.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property, partial

from daemon.leader.orchestration.services.rollout import rollout_unfinished
from daemon.state.dependencies import all_dependencies, is_awaited, migrations_of, waits_for
from daemon.state.draft import Draft
from daemon.state.migrations import CANCELLED, has_completed_before, is_cancelled, may_be_step, ran_to_completion
from daemon.state.releases import services_of
from daemon.state.services import gets_traffic, is_global, is_job
from daemon.state.tasks import age_key, end_reason, ended, is_completed, kept, next_restart, serving, wanted
from daemon.state.transitions import in_transition
from proto import objects_pb2 as objects
from proto.releases_pb2 import Release
from proto.rules.deploy_outcome import settle_s, tries_max
from raft.store import Store
from spec.formatting import duration_text

PROGRESS_MS_MAX = 600_000  # how long a new task may be neither ready nor progressing, plus its start period
RECOVERY_MS = 60_000  # how long a task that has failed too often must stay ready to count as recovered
STEP_MS_MAX = 60_000  # how long to wait for a task that may be meant to run to completion
MESSAGE_CHARACTERS_MAX = 500
Rollout = objects.Rollout


@dataclass(frozen=True)
class Outcome:
    state: Release.State.ValueType
    message: str = ""  # why it failed, or what it has waited for too long


GOING, DONE, UNFINISHED = map(Outcome, (Release.STATE_GOING, Release.STATE_DONE, Release.STATE_UNFINISHED))


def outcome_of(store: Store, app: objects.App, release: Release, now_unix_ms: int, *, settle: bool = True) -> Outcome:
    """Evaluates the app's current release.

    With `settle`, a new task must stay ready for a while. Without it, a task that is ready at its first try counts at
    once.
    """
    services = services_of(store, app)
    if not services:
        return UNFINISHED
    if removed := set(app.starting) - services.keys():
        return _failed(f"{min(removed)} was removed before it took over")
    evaluator = Judge(store, services, release, now_unix_ms, settle)
    outcomes = {name: evaluator.service(services[name]) for name in sorted(release.changed) if name in services}
    for name, outcome in outcomes.items():
        if outcome.state == Release.STATE_FAILED:
            return _failed(f"{name}: {outcome.message}")
    if GOING in outcomes.values():  # services that have waited too long may be waiting for one that is still starting
        return GOING
    stalled = (_failed(f"{name} {outcome.message}") for name, outcome in outcomes.items() if outcome != DONE)
    outcome = next(stalled, DONE)
    return GOING if outcome == DONE and _awaits_switch(services) else outcome


def unstarted_services(store: Store, app: objects.App, release: Release, now_unix_ms: int) -> set[str]:
    """Returns the names of the services that the switch still waits for, or that have been removed."""
    if release.state == Release.STATE_DONE:
        return set()
    services = services_of(store, app)
    evaluator = Judge(store, services, release, now_unix_ms, True)
    return {name for name in app.starting if name not in services or not evaluator.can_take_over(services[name])}


def _awaits_switch(services: Mapping[str, objects.Service]) -> bool:
    for service in filter(in_transition, services.values()):
        transition = service.transition
        holds_schedule = transition.HasField("kept_generation") and service.spec.HasField("schedule")
        if holds_schedule or transition.HasField("kept_http") or transition.awaited_ports:
            return True
    return False


def record_outcome(draft: Draft, app: objects.App, before: Release, outcome: Outcome) -> Release:
    """Stores the outcome of the current release, with the results from `note_results`, and returns the release.

    The outcome of a failed release changes only if the release later succeeds.
    """
    has_changed = outcome == DONE if before.state == Release.STATE_FAILED else outcome != GOING
    if not has_changed or before.state not in (Release.STATE_GOING, Release.STATE_FAILED):
        return before
    release = draft.edit(before)
    release.state = outcome.state
    release.message = outcome.message
    note_results(draft.store, app, release)
    return release


def note_results(store: Store, app: objects.App, release: Release) -> None:
    """Records in `release` the images that were pulled after the deploy, and which services ran to completion."""
    for name, service in services_of(store, app).items():
        recorded_service = release.services.get(name)
        if recorded_service is None or (recorded_service.service_id, recorded_service.generation) != (
            service.meta.id,
            service.generation,
        ):
            continue
        recorded_service.image_digest = recorded_service.image_digest or service.image_digest
        for init, resolved in zip(
            recorded_service.spec.container.init_tasks, service.spec.container.init_tasks, strict=False
        ):
            init.image_digest = init.image_digest or resolved.image_digest
        tasks = _current_tasks(store, service)
        recorded_service.completed |= bool(tasks) and all(map(is_completed, tasks))


def _failed(message: str) -> Outcome:
    return Outcome(Release.STATE_FAILED, message[:MESSAGE_CHARACTERS_MAX])


def _current_tasks(store: Store, service: objects.Service) -> list[objects.Task]:
    tasks = store.table(objects.Task).by("service", service.meta.id)
    return [task for task in tasks if wanted(task) and task.generation == service.generation]


@dataclass(frozen=True)
class Judge:
    """Evaluates the services of one release. For `settle`, see `outcome_of`."""

    store: Store
    services: Mapping[str, objects.Service]
    release: Release
    now_unix_ms: int
    settle: bool

    def service(self, service: objects.Service) -> Outcome:
        """Returns the outcome of the release for one service."""
        if service.skipped or service.spec.HasField("schedule"):
            return DONE
        if is_cancelled(service):
            return _failed(CANCELLED)
        if service.stopped:  # a stopped service neither delays a release nor makes a failed one succeed
            return GOING if self.release.state == Release.STATE_FAILED else DONE
        tasks_of = partial(self.store.table(objects.Task).by, "service")
        rollout = service.rollout if service.rollout.generation == service.generation else Rollout()
        recorded_service = self.release.services.get(service.meta.name)
        if rollout.back_to and recorded_service is not None and service.generation > recorded_service.generation:
            return _failed(f"it was rolled back: {rollout.message or 'by an operator'}")
        if rollout.reverting:
            return GOING
        if rollout.state == Rollout.STATE_FAILED:
            return _failed(rollout.message)
        tasks = _current_tasks(self.store, service)
        if rollout.state == Rollout.STATE_WAITING and (
            failure := self._failure(service, tasks, tasks_of(service.meta.id))
        ):
            return _failed(failure)
        if rollout.state in (Rollout.STATE_PAUSED, Rollout.STATE_WAITING):
            return GOING
        wanted_tasks = [task for task in tasks_of(service.meta.id) if wanted(task)]
        if wanted_tasks and all(map(kept, wanted_tasks)) and not is_job(service.spec):
            return DONE  # its hosts are cut off, and its rollout begins on their return
        since_unix_ms = self._could_start_at(service)
        has_no_host = is_global(service.spec) and not (is_job(service.spec) or wanted_tasks)
        if wait_reason := "has no host" if has_no_host else waits_for(service, self.services.get, tasks_of):
            return (
                Outcome(Release.STATE_GOING, wait_reason)
                if self.now_unix_ms - since_unix_ms > PROGRESS_MS_MAX
                else GOING
            )
        if late_task := next(filter(partial(self._is_late, service, since_unix_ms), tasks), None):
            detail = f": {late_task.status.message}" if late_task.status.message else ""
            return _failed(f"{late_task.meta.name} is not ready after {duration_text(PROGRESS_MS_MAX)}{detail}")
        if is_job(service.spec):
            return _job_outcome(service)
        if rollout_unfinished(service) and service.spec.update.failure_action:
            return GOING  # the service's update settings decide what counts as a failure
        tasks = [task for task in tasks if task.slot not in rollout.failed_slots]
        if failure := self._failure(service, tasks, tasks_of(service.meta.id)):
            return _failed(failure)
        slots = {task.slot for task in tasks if self._has_started(service, task)}
        lacks_replicas = not is_global(service.spec) and not rollout.generation and len(slots) < service.spec.replicas
        return (
            GOING if rollout_unfinished(service) or lacks_replicas or slots != {task.slot for task in tasks} else DONE
        )

    def can_take_over(self, service: objects.Service) -> bool:
        """Returns whether the service can take over from the previous release.

        A new service must have started completely. An updated one can take over once its first new task serves, since
        its old tasks start to stop then.
        """
        if self.service(service) == DONE:
            return not service.stopped
        if (
            service.generation == 1
            or service.rollout.back_to
            or is_job(service.spec)
            or service.meta.name in migrations_of(self.services)
        ):
            return False
        return any(
            serving(task) and gets_traffic(service, task) and not task.attempt
            for task in _current_tasks(self.store, service)
        )

    @cached_property
    def _migrated_unix_ms(self) -> int:
        """Returns the last time at which a migration of an earlier, unfinished deploy was still running."""
        services = self.store.table(objects.Service).by("app", (self.release.meta.tenant, self.release.app))
        return max(
            (
                self.now_unix_ms if task.status.state == objects.TASK_STATE_RUNNING else task.meta.updated_unix_ms
                for service in services
                if service.migration_generation
                for task in self.store.table(objects.Task).by("service", service.meta.id)
                if task.generation <= service.migration_generation
            ),
            default=0,
        )

    def _could_start_at(self, service: objects.Service) -> int:
        """Returns when the release was made, or when the last dependency completed or became ready."""
        others = filter(None, (self.services.get(dependency.service) for dependency in all_dependencies(service)))
        satisfying_tasks = (
            task
            for other in others
            for task in _current_tasks(self.store, other)
            if is_completed(task) or serving(task)
        )
        release_start_unix_ms = self.release.resumed_unix_ms or self.release.meta.created_unix_ms or self.now_unix_ms
        return max(
            [release_start_unix_ms, self._migrated_unix_ms, *(task.meta.updated_unix_ms for task in satisfying_tasks)]
        )

    def _is_late(self, service: objects.Service, since_unix_ms: int, task: objects.Task) -> bool:
        """Returns whether the task has made no progress for too long.

        A job's task may take as long as it needs, once it runs.
        """
        is_running_job = task.status.state == objects.TASK_STATE_RUNNING and is_job(service.spec)
        limit_ms = PROGRESS_MS_MAX + service.spec.container.healthcheck.start_period_ms
        idle_ms = self.now_unix_ms - max(task.meta.updated_unix_ms, since_unix_ms)
        return not (is_running_job or ended(task) or serving(task)) and idle_ms > limit_ms

    def _failure(self, service: objects.Service, tasks: Sequence[objects.Task], history: Sequence[objects.Task]) -> str:
        ended_tasks = [task for task in history if ended(task) and task.generation == service.generation]
        unhealthy_slots = {task.slot for task in ended_tasks if task.status.health == objects.HEALTH_UNHEALTHY}
        for task in tasks:
            if serving(task) or is_completed(task) or kept(task):
                continue
            if task.status.spared and not ended(task):
                return f"{task.meta.name}: {task.status.message}"
            is_out_of_restarts = ended(task) and next_restart(task, 0) is None
            # A task from before the release gets one more try.
            predates_release = task.meta.created_unix_ms < self.release.meta.created_unix_ms
            if is_out_of_restarts or (
                not predates_release and task.attempt >= tries_max(service.spec, task.slot in unhealthy_slots)
            ):
                last = max((other for other in ended_tasks if other.slot == task.slot), key=age_key, default=task)
                return f"{task.meta.name}: {end_reason(last)}"
        return ""

    def _must_await_completion(self, service: objects.Service, task: objects.Task) -> bool:
        """Returns whether the task counts as an unfinished step of the release, such as a smoke test.

        Such a task differs from a long-running worker only in that its earlier versions ran to completion. Without
        earlier versions, the release waits up to `STEP_MS_MAX` for it to end.
        """
        if not may_be_step(task) or task.meta.created_unix_ms < self.release.meta.created_unix_ms:
            return False
        tasks = self.store.table(objects.Task).by("service", service.meta.id)
        earlier = [other for other in tasks if other.generation < task.generation and other.status.started_unix_ms]
        has_completed = any(map(ran_to_completion, earlier))
        if not has_completed and any(other.interrupted or not ended(other) for other in earlier):
            return False
        waits_long = has_completed and (self.release.roll_back_on_failure or has_completed_before(service, earlier))
        return self.now_unix_ms - task.meta.updated_unix_ms < (PROGRESS_MS_MAX if waits_long else STEP_MS_MAX)

    def _has_started(self, service: objects.Service, task: objects.Task) -> bool:
        if is_completed(task) or kept(task):
            return True
        if not serving(task) or is_awaited(service.meta.name, (other.spec for other in self.services.values())):
            return False
        if self._must_await_completion(service, task):
            return False
        # A task can be older than its release, for example when a rollback reuses a running task.
        predates_release = task.meta.created_unix_ms < self.release.meta.created_unix_ms
        needed_ms = 1000 * settle_s(task, service.spec) if (self.settle and not predates_release) or task.attempt else 0
        if task.attempt >= tries_max(service.spec) and self.release.state == Release.STATE_FAILED:
            needed_ms = RECOVERY_MS
        return self.now_unix_ms - task.meta.updated_unix_ms >= needed_ms


def _job_outcome(service: objects.Service) -> Outcome:
    runs = [run for run in service.runs if run.generation == service.generation]
    if any(run.outcome == objects.JobRun.OUTCOME_SUCCEEDED for run in runs):
        return DONE
    return _failed(runs[-1].message) if runs and runs[-1].outcome == objects.JobRun.OUTCOME_FAILED else GOING
