"""Evaluates whether a release (a numbered version of an app) has succeeded, has failed or is still under way. Pure.

`GOING` means under way. The *switch* is the moment at which routes, ports and schedules pass to the release's new
services. A *skipped* service is a job or migration that a rollback restored without running it. A *spared* task is
unhealthy but not replaced.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property, partial

from daemon.leader.orchestration.services.rollout import rollout_unfinished
from daemon.state.draft import Draft
from daemon.state.releases import services_of
from daemon.state.slots.dependencies import all_dependencies, migrations_of, waits_for
from daemon.state.slots.migrations import CANCELLED, has_completed_before, is_cancelled, may_be_step, ran_to_completion
from daemon.state.tasks.lifecycle import age_key, ended, is_completed, kept_on_disconnect, serving, wanted
from daemon.state.tasks.restarts import end_reason, next_restart, ran_for_ms
from daemon.state.tasks.services import gets_traffic, is_global, is_job, is_scaled_to_zero
from daemon.state.transitions import in_transition
from proto import objects_pb2 as objects
from proto.releases_pb2 import Release
from proto.rules.deploy_outcome import TRIES_MAX, settle_s, tries_max
from raft.store import Store
from spec.formatting import duration_text
from spec.placement import IMPLIED_RESTART

PROGRESS_MS_MAX = 600_000  # how long a new task may be neither ready nor progressing, plus its start period
RECOVERY_MS = 60_000  # how long a task that has failed too often must stay ready to count as recovered
STEP_MS_MAX = 60_000  # how long to wait for a task that may be meant to run to completion
MESSAGE_CHARACTERS_MAX = 500
Rollout = objects.Rollout


@dataclass(frozen=True)
class Outcome:
    state: Release.State.ValueType
    message: str = ""  # why it failed, or what it has waited for too long
    is_of_tasks: bool = field(default=False, compare=False)  # it failed because tasks did


GOING, DONE, UNFINISHED = map(Outcome, (Release.STATE_GOING, Release.STATE_DONE, Release.STATE_UNFINISHED))


def outcome_of(
    store: Store, app: objects.App, release: Release, now_unix_ms: int, *, settle: bool = True, jumped_unix_ms: int = 0
) -> Outcome:
    """Evaluates the app's current release.

    With `settle`, a new task must stay ready for a while. Without it, a task that is ready at its first try counts at
    once.
    """
    services = services_of(store, app)
    if not services:
        return UNFINISHED
    if removed := set(app.starting) - services.keys():
        return _failed(f"{min(removed)} was removed before it took over")
    evaluator = Judge(store, services, release, now_unix_ms, settle, jumped_unix_ms=jumped_unix_ms)
    outcomes = {name: evaluator.service(services[name]) for name in sorted(release.changed) if name in services}
    for name, outcome in outcomes.items():
        if outcome.state == Release.STATE_FAILED:
            return _failed(f"{name}: {outcome.message}")
    if GOING in outcomes.values():  # services that have waited too long may be waiting for one that is still starting
        return GOING
    stalled = (_failed(f"{name} {outcome.message}") for name, outcome in outcomes.items() if outcome != DONE)
    outcome = next(stalled, DONE)
    return GOING if outcome == DONE and _awaits_switch(services) else outcome


def unstarted_services(draft: Draft, app: objects.App, release: Release) -> set[str]:
    """Returns the names of the services that the switch still waits for, or that have been removed."""
    if release.state == Release.STATE_DONE:
        return set()
    services = services_of(draft.store, app)
    evaluator = Judge(draft.store, services, release, draft.now_unix_ms, True, jumped_unix_ms=draft.jumped_unix_ms)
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
        recorded_service.completed |= bool(tasks) and all(map(is_completed, tasks)) and not service.spec.restart.implied


def settle_ms_of(release: Release) -> int | None:
    """Returns how long the release's author wants new tasks to stay ready, or None for the default."""
    return release.settle_ms if release.HasField("settle_ms") else None


def is_rolled_back(service: objects.Service, generation: int) -> bool:
    """Returns whether a rollback has followed this version of a service that runs."""
    rollout = service.rollout
    is_idle = service.skipped or service.stopped or service.spec.HasField("schedule")
    return bool(rollout.back_to) and rollout.generation == service.generation > generation and not is_idle


def slots_of(service: objects.Service, wanted_tasks: Sequence[objects.Task]) -> set[int]:
    """Returns the slots that should have a task. A global service has one for each host."""
    return {task.slot for task in wanted_tasks} if is_global(service.spec) else {*range(1, service.spec.replicas + 1)}


def judged_run(job: objects.Service) -> objects.JobRun | None:
    """Returns the run that decides on the job's current version: the last that succeeded, or else the last."""
    runs = [run for run in job.runs if run.generation == job.generation]
    return max(runs, key=lambda run: (run.outcome == objects.JobRun.OUTCOME_SUCCEEDED, run.number), default=None)


def _failed(message: str, *, is_of_tasks: bool = False) -> Outcome:
    return Outcome(Release.STATE_FAILED, message[:MESSAGE_CHARACTERS_MAX], is_of_tasks)


def _current_tasks(store: Store, service: objects.Service) -> list[objects.Task]:
    tasks = store.table(objects.Task).by("service", service.meta.id)
    return [task for task in tasks if wanted(task) and task.generation == service.generation]


@dataclass(frozen=True)
class Judge:
    """Evaluates the services of one release, or of a change that is treated like one.

    For `settle`, see `outcome_of`. Tries and time limits count from `since_unix_ms`, if it is set. Timers start again
    at `jumped_unix_ms`, the last jump forward of the leader's clock.
    """

    store: Store
    services: Mapping[str, objects.Service]
    release: Release
    now_unix_ms: int
    settle: bool
    since_unix_ms: int = 0
    awaits_steps: bool = True
    jumped_unix_ms: int = 0

    @property
    def began_unix_ms(self) -> int:
        return self.since_unix_ms or self.release.meta.created_unix_ms

    def tasks_of(self, service: objects.Service) -> Sequence[objects.Task]:
        return self.store.table(objects.Task).by("service", service.meta.id)

    def service(self, service: objects.Service) -> Outcome:
        """Returns the outcome of the release for one service."""
        recorded_service = self.release.services.get(service.meta.name)
        if recorded_service is not None and is_rolled_back(service, recorded_service.generation):
            return _failed(f"it was rolled back: {service.rollout.message or 'by an operator'}")
        return self.current_version(service)

    def current_version(self, service: objects.Service) -> Outcome:
        """Returns whether the version that the service has now works, even if that is not the release's."""
        if service.skipped or service.spec.HasField("schedule"):
            return DONE
        if is_cancelled(service):
            return _failed(CANCELLED)
        if service.stopped:  # a stopped service neither delays a release nor makes a failed one succeed
            return GOING if self.release.state == Release.STATE_FAILED else DONE
        rollout = service.rollout if service.rollout.generation == service.generation else Rollout()
        if rollout.reverting:
            return GOING
        if rollout.state == Rollout.STATE_FAILED:
            return _failed(rollout.message)
        tasks = _current_tasks(self.store, service)
        if rollout.state == Rollout.STATE_WAITING:
            return self._failure(service, tasks, self.tasks_of(service)) or GOING
        if rollout.state == Rollout.STATE_PAUSED:
            return GOING
        wanted_tasks = list(filter(wanted, self.tasks_of(service)))
        if wanted_tasks and all(map(kept_on_disconnect, wanted_tasks)) and not is_job(service.spec):
            return DONE  # its hosts are cut off, and its rollout begins on their return
        since_unix_ms = self.could_start_at(service)
        has_no_host = is_global(service.spec) and not (is_job(service.spec) or wanted_tasks)
        if wait_reason := "has no host" if has_no_host else self.dependency_wait(service):
            is_stalled = self.now_unix_ms - since_unix_ms > PROGRESS_MS_MAX
            return Outcome(Release.STATE_GOING, wait_reason) if is_stalled else GOING
        if late_task := next(filter(partial(self._is_late, service, since_unix_ms), tasks), None):
            detail = f": {late_task.status.message}" if late_task.status.message else ""
            return _failed(f"{late_task.meta.name} is not ready after {duration_text(PROGRESS_MS_MAX)}{detail}")
        if is_job(service.spec):
            return _job_outcome(service)
        if rollout_unfinished(service) and service.spec.update.failure_action:
            return GOING  # the service's update settings decide what counts as a failure
        tasks = [task for task in tasks if task.slot not in rollout.failed_slots]
        if failure := self._failure(service, tasks, self.tasks_of(service)):
            return failure
        slots = slots_of(service, wanted_tasks)
        slots.difference_update(rollout.failed_slots, (task.slot for task in wanted_tasks if kept_on_disconnect(task)))
        slots.difference_update(task.slot for task in tasks if self._has_started(service, task))
        return GOING if slots or rollout_unfinished(service) else DONE

    def slot(self, service: objects.Service, history: Sequence[objects.Task]) -> Outcome:
        """Returns whether the slot with these tasks works, whichever version it has."""
        tasks = list(filter(wanted, history))
        has_started = any(self._has_started(service, task) for task in tasks)
        return self._failure(service, tasks, history) or (DONE if has_started else GOING)

    def dependency_wait(self, service: objects.Service) -> str | None:
        """Returns which service the current version waits for. One without replicas has nothing to start."""
        tasks_of = partial(self.store.table(objects.Task).by, "service")
        return None if is_scaled_to_zero(service) else waits_for(service, self.services.get, tasks_of)

    def awaits_only_step(self, service: objects.Service) -> bool:
        """Returns whether an unfinished service would be done, were it known not to be a step."""
        return self.awaits_steps and self._without_steps.service(service) == DONE

    def settles_at(self, service: objects.Service, task: objects.Task) -> int | None:
        """Returns when a ready task will have been ready for long enough, or None if it has, or is not ready."""
        if not serving(task):
            return None
        # A rollback reuses running tasks, which are older than its rollout.
        is_new = task.meta.created_unix_ms >= service.rollout.started_unix_ms
        needed_ms = self._settle_ms(service, task) if (self.settle and is_new) or task.attempt else 0
        if task.attempt >= tries_max(service.spec) and self.release.state == Release.STATE_FAILED:
            needed_ms = max(needed_ms, RECOVERY_MS)
        ready_unix_ms = self._changed_at(task)
        # The age is negative if the leader's clock was set back.
        return None if abs(self.now_unix_ms - ready_unix_ms) >= needed_ms else ready_unix_ms + needed_ms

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
            or service.meta.name in self._migrations
        ):
            return False
        return any(
            serving(task) and gets_traffic(service, task) and not task.attempt
            for task in _current_tasks(self.store, service)
        )

    @cached_property
    def _without_steps(self) -> Judge:
        return replace(self, awaits_steps=False)

    @cached_property
    def _migrations(self) -> set[str]:
        return migrations_of(self.services)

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

    def could_start_at(self, service: objects.Service) -> int:
        """Returns when the release was made, or when the last dependency completed or became ready."""
        others = filter(None, (self.services.get(dependency.service) for dependency in all_dependencies(service)))
        satisfying_tasks = (
            task
            for other in others
            for task in _current_tasks(self.store, other)
            if is_completed(task) or serving(task)
        )
        release_start_unix_ms = (
            self.since_unix_ms or self.release.resumed_unix_ms or self.began_unix_ms or self.now_unix_ms
        )
        changes = (task.meta.updated_unix_ms for task in satisfying_tasks)
        return max([release_start_unix_ms, self._migrated_unix_ms, self.jumped_unix_ms, *changes])

    def _changed_at(self, task: objects.Task) -> int:
        return max(task.meta.updated_unix_ms, self.jumped_unix_ms)

    def _is_late(self, service: objects.Service, since_unix_ms: int, task: objects.Task) -> bool:
        """Returns whether the task has made no progress for too long.

        A job's task may take as long as it needs, once it runs.
        """
        is_running_job = task.status.state == objects.TASK_STATE_RUNNING and is_job(service.spec)
        limit_ms = PROGRESS_MS_MAX + service.spec.container.healthcheck.start_period_ms
        idle_ms = self.now_unix_ms - max(task.meta.updated_unix_ms, since_unix_ms)
        return not (is_running_job or ended(task) or serving(task)) and idle_ms > limit_ms

    def _failure(
        self, service: objects.Service, tasks: Sequence[objects.Task], history: Sequence[objects.Task]
    ) -> Outcome | None:
        ended_by_slot: dict[int, list[objects.Task]] = {}
        for task in history:
            if ended(task) and task.generation == service.generation:
                ended_by_slot.setdefault(task.slot, []).append(task)
        for task in tasks:
            if serving(task) or is_completed(task) or kept_on_disconnect(task):
                continue
            if task.status.spared and not ended(task):
                return _failed(f"{task.meta.name}: {task.status.message}", is_of_tasks=True)
            earlier = ended_by_slot.get(task.slot, [])
            is_out_of_restarts = ended(task) and next_restart(task, 0) is None
            # A task from before the release gets one more try.
            if is_out_of_restarts or (
                task.meta.created_unix_ms >= self.began_unix_ms and self._is_out_of_tries(service, task, earlier)
            ):
                last = max(earlier, key=age_key, default=task)
                return _failed(f"{task.meta.name}: {end_reason(last)}", is_of_tasks=True)
        return None

    def _is_out_of_tries(self, service: objects.Service, task: objects.Task, earlier: Sequence[objects.Task]) -> bool:
        was_unhealthy = any(other.status.health == objects.HEALTH_UNHEALTHY for other in earlier)
        if task.attempt >= tries_max(service.spec, was_unhealthy):
            return True
        # A long run resets `attempt`, but is still a failure if it was shorter than the release's settle time.
        short_runs = (
            other for other in earlier if 0 < ran_for_ms(other) < self.release.settle_ms and not other.interrupted
        )
        return self.settle and 0 < task.attempt < TRIES_MAX <= sum(1 for _ in short_runs)

    def _must_await_completion(self, service: objects.Service, task: objects.Task) -> bool:
        """Returns whether the task counts as an unfinished step of the release, such as a smoke test.

        Such a task differs from a long-running worker only in that its earlier versions ran to completion. Without
        earlier versions, the release waits up to `STEP_MS_MAX` for it to end.
        """
        if not self.awaits_steps or self._chosen_settle_ms is not None:
            return False
        is_implied = service.spec.restart == IMPLIED_RESTART  # nobody has said that it may be meant to end
        if not (is_implied or may_be_step(task)) or task.meta.created_unix_ms < self.release.meta.created_unix_ms:
            return False
        tasks = self.tasks_of(service)
        earlier = [other for other in tasks if other.generation < task.generation and other.status.started_unix_ms]
        has_completed = any(map(ran_to_completion, earlier))
        if is_implied:
            unprompted = [other for other in earlier if not (other.status.stopped_by_operator or other.status.listens)]
            has_completed = has_completed_before(service, unprompted) and not task.status.listens
        if not has_completed and (is_implied or any(other.interrupted or not ended(other) for other in earlier)):
            return False
        waits_long = has_completed and (self.release.roll_back_on_failure or has_completed_before(service, earlier))
        return self.now_unix_ms - self._changed_at(task) < (PROGRESS_MS_MAX if waits_long else STEP_MS_MAX)

    @property
    def _chosen_settle_ms(self) -> int | None:
        """Returns the time that replaces the default waits. Nothing shortens those of `on_failure: rollback`."""
        return None if self.release.roll_back_on_failure else settle_ms_of(self.release)

    def _settle_ms(self, service: objects.Service, task: objects.Task) -> int:
        if self._chosen_settle_ms is not None:
            return self._chosen_settle_ms
        return max(round(1000 * settle_s(task, service.spec)), self.release.settle_ms)

    def _has_started(self, service: objects.Service, task: objects.Task) -> bool:
        if is_completed(task) or kept_on_disconnect(task):
            return True
        if not serving(task) or service.meta.name in self._migrations or self._must_await_completion(service, task):
            return False
        return self.settles_at(service, task) is None


def _job_outcome(service: objects.Service) -> Outcome:
    run = judged_run(service)
    if run is None or run.outcome == objects.JobRun.OUTCOME_NONE:
        return GOING
    return DONE if run.outcome == objects.JobRun.OUTCOME_SUCCEEDED else _failed(run.message)
