"""Finds the problems of one service in its tasks, runs and rollout. Pure.

A service's `generation` numbers the versions of its specification. A task or run records the generation that it was
created from.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property

from daemon.monitoring.health.findings import format_list
from daemon.monitoring.health.topics.jobs import why_overdue
from daemon.state.tasks.disk_use import is_disk_stopped, stop_advice, stop_reason
from daemon.state.tasks.lifecycle import age_key, alive, assigned, ended, is_completed, succeeded, wanted
from daemon.state.tasks.restarts import WINDOW_MS_DEFAULT, end_reason, next_restart, ran_for_ms
from daemon.state.tasks.services import desired_running_count, gets_traffic, has_active_canary_check, is_job
from daemon.state.tasks.spec import spec_of
from daemon.state.tenants import advice_on, tenant_of
from proto import objects_pb2 as objects
from spec.formatting import duration_text, plural

RECENT_MS = 600_000  # for how long a crash counts
LOOP_WINDOW_MS = 3_600_000  # how long a crash counts towards a restart loop, if a recent crash has followed it
# Crashes of one slot that make a restart loop. The store keeps no more ended tasks per slot (HISTORY_PER_SLOT_MAX).
CRASHES_MIN = 3
ROLLOUT_STALLED_MS_MAX = 900_000
ROLLED_BACK_MS_MAX = 86_400_000  # for how long a rollback is reported, unless a deploy follows
FAILURE_ADVICE = "`fairway ps -a {name}` and `fairway logs {name}` say more"
GIVEN_UP_ADVICE = "see `fairway logs {name}`; `fairway restart {name}` tries again"
REPEAT_ADVICE = 'if it should run once, set `restart: "no"`; otherwise see `fairway logs {name}`'


def oom_advice(limit_bytes: int) -> str:
    """Returns a template with the service's `name`."""
    if limit_bytes:
        return "raise mem_limit or deploy.resources.limits.memory, or find the leak: `fairway stats {name}`"
    return "its host ran out of memory: `fairway stats` shows which tasks use it; give them limits, or add memory"


@dataclass(frozen=True)
class ServiceProblem:
    """Describes one problem of a service. `task` is the task to investigate."""

    message: str
    advice: str
    task: objects.Task | None = None
    since_unix_ms: int = 0  # 0: not known


class ServiceHealth:
    """Evaluates a service from all its stored tasks."""

    def __init__(self, service: objects.Service, tasks: Sequence[objects.Task], now_unix_ms: int) -> None:
        self.service = service
        self.tasks = tasks
        self.now_unix_ms = now_unix_ms
        self.name = f"{service.app}/{service.meta.name}"
        self.wanted = desired_running_count(service, tasks)  # the number of tasks that should run
        self.ready_tasks = [
            task for task in tasks if wanted(task) and task.status.ready and gets_traffic(service, task)
        ]
        self.ready = len(self.ready_tasks)
        self.unready = [task for task in tasks if wanted(task) and not task.status.ready]

    @property
    def is_down(self) -> bool:
        return self.ready == 0 < self.wanted

    @cached_property
    def crashes(self) -> list[objects.Task]:
        return self._crashes_within(RECENT_MS)

    def _crashes_within(self, age_ms: int) -> list[objects.Task]:
        """Returns crashed tasks, oldest first, except those of replaced versions or removed slots."""
        current_slots = {(task.slot, task.generation) for task in self.tasks if wanted(task)}
        recent = (task for task in self.tasks if _has_crashed(task) and self.now_unix_ms < _end_unix_ms(task) + age_ms)
        return sorted((task for task in recent if (task.slot, task.generation) in current_slots), key=_end_unix_ms)

    def shortfall(self) -> ServiceProblem | None:
        """Reports that fewer tasks are ready than the service should have."""
        if self.ready >= self.wanted:
            return None
        reason = format_list(sorted(set(map(_why_unready, self.unready)) or {"no task was made yet"}))
        slots = {task.slot for task in self.unready}
        started_tasks = [task for task in self.tasks if task.slot in slots and task.status.started_unix_ms]
        message = f"{self.ready} of {self.wanted} tasks are ready ({reason})"
        advice = "`fairway ps {name}` and `fairway logs {name}` say more"
        if self.unready and not any(assigned(task) or task.attempt for task in self.unready):
            advice = "`fairway why {name}` shows what its tasks wait for, and what would help"  # there are no logs yet
        if given_up := next(filter(self._is_given_up, self.unready), None):
            policy = spec_of(given_up).restart
            never_restarts = policy.condition == objects.RestartPolicy.CONDITION_NONE
            limit = (
                "its restart policy allows none"
                if never_restarts
                else f"`max_attempts: {policy.max_attempts}` is used up"
            )
            message += f"; {given_up.meta.name} gets no restart, since {limit}"
            advice = GIVEN_UP_ADVICE
        return self._problem(
            message,
            advice,
            self.crashes[-1] if self.crashes else max(started_tasks or self.unready, key=age_key, default=None),
            self._unready_since_unix_ms(),
        )

    def _is_given_up(self, task: objects.Task) -> bool:
        """Returns whether the task has failed, and its restart policy allows no further attempt."""
        has_failed = ended(task) and not is_completed(task) and not is_disk_stopped(task)
        return has_failed and next_restart(task, self.now_unix_ms) is None

    def completion(self) -> ServiceProblem | None:
        """Reports tasks that have exited with 0 and are not started again."""
        done = [task for task in self.unready if is_completed(task)]
        if not done or is_job(self.service.spec):
            return None
        last = max(done, key=_end_unix_ms)
        return self._problem(
            f"{last.meta.name} has exited with code 0, and its restart policy does not start it again",
            "see `fairway logs {name}`; `fairway restart {name}` starts it, and `restart: always` keeps it running",
            last,
            _end_unix_ms(last),
        )

    def tolerated_failure(self) -> ServiceProblem | None:
        """Reports tasks that still get traffic although their health check fails."""
        failing = sorted(
            (task for task in self.ready_tasks if task.status.health == objects.HEALTH_UNHEALTHY), key=age_key
        )
        if not failing:
            return None
        names = format_list(sorted(task.meta.name for task in failing))
        # A `spared` task is unhealthy, but its host lets it run, for the reason in its status message.
        explanation = "" if failing[0].status.spared else ", and `on_unhealthy: keep` lets it serve"
        return self._problem(
            f"the health check of {names} fails{explanation} ({failing[0].status.message})",
            "see `fairway logs {name}`; `fairway restart {name}` replaces the tasks",
            failing[0],
        )

    def _unready_since_unix_ms(self) -> int:
        """Returns when the oldest series of failed or waiting tasks began, as far as the stored tasks tell."""
        first_tasks: dict[int, objects.Task] = {}
        slots = {task.slot for task in self.unready}
        for task in sorted((task for task in self.tasks if task.slot in slots), key=age_key):
            if not task.attempt or task.slot not in first_tasks:
                first_tasks[task.slot] = task
        return min(
            (task.status.finished_unix_ms or task.meta.created_unix_ms for task in first_tasks.values()), default=0
        )

    def restart_loop(self) -> ServiceProblem | None:
        if is_job(self.service.spec) or not self.crashes:
            return None
        counts = Counter(task.slot for task in self._crashes_within(LOOP_WINDOW_MS))
        for task in filter(alive, self.unready):  # its backoff may be so long that few crashes are recent
            if task.slot in counts:
                counts[task.slot] = max(counts[task.slot], task.attempt)
        looping = [task for task in self.crashes if counts[task.slot] >= CRASHES_MIN]
        if not looping:
            return None
        last = looping[-1]
        other_count = len({task.slot for task in looping}) - 1
        subject = (
            f"{last.meta.name} and {plural(other_count, 'other task')} keep"
            if other_count
            else f"{last.meta.name} keeps"
        )
        advice = GIVEN_UP_ADVICE if wanted(last) and self._is_given_up(last) else FAILURE_ADVICE
        if all(self._has_recovered(slot) for slot in {task.slot for task in looping}):
            return self._recovery(last, advice)
        if all(map(succeeded, looping)):
            return self._problem(f"{subject} exiting with code 0, and being restarted", REPEAT_ADVICE, last)
        return self._problem(f"{subject} failing: {end_reason(last)}", advice, last)

    def _has_recovered(self, slot: int) -> bool:
        """Returns whether the slot has been ready for clearly longer than any of its failed tasks ran.

        A task of an older version, which serves while the new version fails, is no sign of recovery.
        """
        crashes = [task for task in self.crashes if task.slot == slot]
        longest_ms = max(map(ran_for_ms, crashes))
        successors = (
            task for task in self.ready_tasks if task.slot == slot and task.generation >= crashes[-1].generation
        )
        ready_ms = (self.now_unix_ms - task.meta.updated_unix_ms for task in successors)
        return max(ready_ms, default=0) > longest_ms + WINDOW_MS_DEFAULT

    def last_crash(self) -> ServiceProblem:
        """Describes the last crash of a restart loop whose earlier crashes are no longer in the store."""
        last = self.crashes[-1]
        if self._has_recovered(last.slot):
            return self._recovery(last, FAILURE_ADVICE)
        return self._problem(f"{last.meta.name} last failed with: {end_reason(last)}", FAILURE_ADVICE, last)

    def _recovery(self, last: objects.Task, advice: str) -> ServiceProblem:
        return self._problem(
            f"{last.meta.name} is ready again, after it kept failing: {end_reason(last)}", advice, last
        )

    def oom_kill(self) -> ServiceProblem | None:
        last = next((task for task in reversed(self.crashes) if task.status.out_of_memory), None)
        if last is None:
            return None
        advice = oom_advice(spec_of(last).resources.memory_limit_bytes)
        return self._problem(f"{last.meta.name} was killed for lack of memory", advice, last)

    def disk_stop(self, replaced_ms_max: int = 0) -> ServiceProblem | None:
        """Reports tasks that were stopped for using too much disk space.

        Such a task counts while it waits for an operator or, if it was replaced, until `replaced_ms_max` after its end.
        """
        stopped = [
            task
            for task in filter(is_disk_stopped, self.tasks)
            if wanted(task) or self.now_unix_ms < _end_unix_ms(task) + replaced_ms_max
        ]
        if not stopped:
            return None
        task = min(stopped, key=_end_unix_ms)
        other_count = len(stopped) - 1
        stop = task.status.disk_stop
        others_text = f"; so {'were' if other_count > 1 else 'was'} {plural(other_count, 'other task')}"
        message = f"task {task.app}/{task.meta.name} of tenant {tenant_of(task)} {stop_reason(stop)}"
        return ServiceProblem(
            message + (others_text if other_count else ""), advice_on(task, stop_advice(task, stop)), task
        )

    def failed_run(self) -> ServiceProblem | None:
        runs = self.service.runs
        if not (is_job(self.service.spec) and runs and runs[-1].outcome == objects.JobRun.OUTCOME_FAILED):
            return None
        # `skipped`: a rollback restored the job's current version without running it, so the failed run is obsolete.
        if self.service.skipped and runs[-1].generation != self.service.generation:
            return None
        return self._failure_of(runs[-1], "its last run", "; `fairway trigger {name}` runs it again")

    def failure_before_run(self) -> ServiceProblem | None:
        """Reports that the last finished run failed with the same version, while a newer run is in progress."""
        last = next((run for run in reversed(self.service.runs) if run.outcome), objects.JobRun())
        if last.outcome != objects.JobRun.OUTCOME_FAILED or last.generation != self.service.generation:
            return None
        return self._failure_of(last, "it is running again, and its last finished run", "")

    def failed_during_run(self) -> bool:
        """Returns whether a run has failed since the newest one began, as happens with overlapping runs."""
        began_unix_ms = self.service.runs[-1].started_unix_ms
        failed = (run for run in self.service.runs if run.outcome == objects.JobRun.OUTCOME_FAILED)
        return any(run.finished_unix_ms > began_unix_ms for run in failed)

    def _failure_of(self, run: objects.JobRun, run_description: str, more_advice: str) -> ServiceProblem:
        failed = (task for task in self.tasks if task.run == run.number and not succeeded(task))
        return self._problem(
            f"{run_description}, {run.number}, has failed ({run.message})",
            FAILURE_ADVICE + more_advice,
            max(failed, key=age_key, default=None),
            run.finished_unix_ms,
        )

    def overdue_run(self) -> ServiceProblem | None:
        if self.service.spec.job.once or not (reason := why_overdue(self.service, self.tasks, self.now_unix_ms)):
            return None
        oldest = min(filter(alive, self.tasks), key=age_key, default=None)
        advice = FAILURE_ADVICE
        if oldest is not None and oldest.status.started_unix_ms:
            advice += (
                f"; `fairway cancel {oldest.app}/{oldest.service}` ends the run, as `x-fairway.job.deadline` would"
            )
        return self._problem(reason, advice, oldest)

    def automatic_rollback(self) -> ServiceProblem | None:
        """Reports an automatic rollback. Unlike a user's rollback, it has a message and no actor."""
        rollout = self.service.rollout
        if not (rollout.back_to and rollout.message) or rollout.actor or rollout.generation != self.service.generation:
            return None
        if self.now_unix_ms - rollout.started_unix_ms > ROLLED_BACK_MS_MAX:
            return None
        rolled_back_tasks = [task for task in self.tasks if task.generation == rollout.generation - 1]
        if any(map(is_disk_stopped, rolled_back_tasks)):  # `disk_stop` reports this
            return None
        return self._problem(
            f"its new version was rolled back to revision {rollout.back_to}: {rollout.message}",
            "see `fairway logs {name}`, and deploy a corrected version",
            max(filter(_has_crashed, rolled_back_tasks), key=age_key, default=None),
            rollout.started_unix_ms,
        )

    def stuck_rollout(self) -> ServiceProblem | None:
        """Reports a failed or stalled rollout, but not one that waits for an operator or a configured delay."""
        service = self.service
        rollout = self.service.rollout
        if rollout.generation != service.generation or service.removing:
            return None
        new_tasks = [task for task in self.tasks if task.generation == service.generation]
        unready = (task for task in new_tasks if not task.status.ready)
        task = max(unready, key=lambda task: (ended(task), age_key(task)), default=None)
        advice = "`fairway why {name}` says more; `fairway service rollback {name}` goes back"
        if rollout.state == objects.Rollout.STATE_FAILED:
            return self._problem(f"its rollout has stopped: {rollout.message}", advice, task, rollout.started_unix_ms)
        if rollout.state != objects.Rollout.STATE_GOING:
            return None
        if rollout.settled_unix_ms and not rollout.message:
            return self._stuck_canary(advice)
        progress_unix_ms = max(
            rollout.started_unix_ms, 0, *(task.meta.created_unix_ms for task in new_tasks if not task.attempt)
        )
        limit_ms = ROLLOUT_STALLED_MS_MAX + start_period_ms(service.spec) + service.spec.update.delay_ms
        if self.now_unix_ms - progress_unix_ms < limit_ms:
            return None
        reason = rollout.message or format_list(sorted(set(map(_why_unready, self.unready))))
        message = f"its rollout has made no progress for {duration_text(limit_ms)}: {reason}"
        return self._problem(message.removesuffix(": "), advice, task, progress_unix_ms)

    def _stuck_canary(self, advice: str) -> ServiceProblem | None:
        """Reports a step of a canary rollout whose waiting time is long over, and whose check still does not pass."""
        rollout = self.service.rollout
        steps = self.service.spec.rollout.steps
        if not has_active_canary_check(self.service) or rollout.check_state == objects.CHECK_STATE_GOOD:
            return None
        due_unix_ms = rollout.settled_unix_ms + sum(step.wait_ms for step in steps[rollout.step : rollout.step + 1])
        if self.now_unix_ms - due_unix_ms < ROLLOUT_STALLED_MS_MAX:
            return None
        message = f"the check of its canary has not passed for {duration_text(ROLLOUT_STALLED_MS_MAX)}"
        return self._problem(f"{message}: {rollout.check_message}".removesuffix(": "), advice, None, due_unix_ms)

    def _problem(self, message: str, advice: str, task: objects.Task | None, since_unix_ms: int = 0) -> ServiceProblem:
        return ServiceProblem(message, advice_on(self.service, advice.format(name=self.name)), task, since_unix_ms)


def start_period_ms(spec: objects.ServiceSpec) -> int:
    """Returns the time that the service's health check allows a task for starting."""
    return spec.container.healthcheck.start_period_ms


def _has_crashed(task: objects.Task) -> bool:
    """Returns whether the task failed by itself.

    Exiting with 0 counts as a crash only if the task is always restarted and ran for a short time.
    """
    status = task.status
    if not ended(task) or status.state == objects.TASK_STATE_LOST or task.interrupted:
        return False
    if status.end_unseen or status.fenced_volume_id or is_disk_stopped(task):
        return False
    spec = spec_of(task)
    restarts = spec.restart.condition == objects.RestartPolicy.CONDITION_ANY and not is_job(spec)
    return not succeeded(task) or (restarts and ran_for_ms(task) < (spec.restart.window_ms or WINDOW_MS_DEFAULT))


def _end_unix_ms(task: objects.Task) -> int:
    """Returns when the task ended, but no later than when the leader stored that, since a host's clock may be ahead."""
    return min(task.status.finished_unix_ms or task.meta.updated_unix_ms, task.meta.updated_unix_ms)


def _why_unready(task: objects.Task) -> str:
    reason = task.status.message.removeprefix("running; ")
    if is_disk_stopped(task):
        return "it was stopped for what it wrote to the disk"
    if task.status.health == objects.HEALTH_UNHEALTHY:
        return f"its health check fails: {reason.removeprefix('unhealthy: ')}".removesuffix(": ")
    if task.status.state == objects.TASK_STATE_RUNNING and not reason:
        return "it runs and is not ready yet"
    return reason or objects.TaskState.Name(task.status.state)[11:].lower()
