"""Waits for a deploy, rollback or promotion to finish, and reports the outcome.

The verdict is the leader's decision on whether a release has succeeded. A service has settled once its new tasks have
stayed ready for long enough. A listing is a snapshot of the app's services and tasks.

Each progress line has a `mark`: "done", "going" (in progress), "failed", "back" (rolled back) or "paused". A service's
`transition` holds the steps that the current release still has for it, such as waiting for other services.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field, replace

from cli.printing import output
from cli.problems import problems_if_known, warn_of_causes
from cli.progress.live import REFRESH_INTERVAL_S, Live
from cli.progress.serving import check_serving
from cli.progress.settling import SettleTimer
from cli.progress.stages import Line, Progress, deploy_progress, ended, reason
from cli.progress.tasks import WaitedTooLong, watch_tasks
from cli.progress.verdict import Verdict
from cli.progress.waiting import Wait, waiting
from connection.cluster import Cluster
from connection.failure import (
    EXIT_INTERRUPTED,
    EXIT_OK,
    EXIT_OVERTAKEN,
    EXIT_PAUSED,
    EXIT_REMOVED,
    EXIT_ROLLED_BACK,
    EXIT_TASKS_FAILED,
    CommandFailed,
)
from connection.plain_text import escape_controls
from proto import control_pb2, host_pb2, objects_pb2
from proto.faults_pb2 import CheckServingReply
from proto.releases_pb2 import Release
from spec.formatting import names_text

LINES_MAX = 10
LINE_BYTES_MAX = 1_000  # longer log lines are truncated
READ_SECONDS_MAX = 5.0
CHECK_AGAIN_S = 0.5
_FAILING = ("failed", "back")


class ServicesFailed(CommandFailed):
    """Ends a command because the tasks of these services fail."""

    def __init__(self, operation: str, message: str, services: Collection[str]) -> None:
        super().__init__(operation, message, EXIT_TASKS_FAILED)
        self.services = services


@dataclass(frozen=True)
class FollowedRollout:
    """Describes a rollout to wait for.

    `request` lists its tasks. Listings older than the store's `revision` are ignored. If a service in `changed` is
    rolled back, the operation has failed.
    """

    operation: str  # for messages, such as "deploy shop"
    request: control_pb2.ListTasksRequest
    revision: int
    changed: Collection[str] = frozenset()
    services: Collection[str] = frozenset()  # names of the services that must exist
    generation: int = 0  # the app's generation after this deploy, or 0 for other operations
    settle_s: float | None = None  # how long new tasks must stay ready; None for the default
    unproven: Collection[str] = ()  # services that must settle too, since an earlier deploy has just changed them
    only_changed: bool = False  # of the other services, wait only for those that the changed ones depend on
    only_services: bool = False  # wait only for `services` and for those that their transitions wait for
    stops: bool = False  # the operation stops `services`, instead of starting them
    verdict: Release = field(default_factory=Release)  # the leader's initial verdict; if empty, the client decides
    confirm: Callable[[Wait], None] = lambda _wait: None  # a final check before success is reported

    def follow(self, cluster: Cluster, timeout_ms: int, live: Live, success_text: str) -> int:
        """Shows the progress and returns EXIT_OK, or EXIT_INTERRUPTED after Ctrl-C.

        Raises CommandFailed with a specific exit code if the rollout fails, is rolled back, pauses or times out, or if
        somebody else changes or removes its services.
        """
        started_s = time.monotonic()
        app = self.request.app
        verdict = Verdict(cluster, app, self.verdict)
        detach_hint = f"The {self.operation.split()[0]} continues; to watch it, run: fairway ps {app}"
        try:
            with waiting(cluster, self.operation, timeout_ms, detach_hint, on_timeout=live.give_up) as wait:
                wait.unfinished = f"it continues in the cluster: fairway ps {app}"
                remark = self._wait(cluster, wait.deadline_s, live, verdict)
                if not verdict.has_succeeded:
                    self.confirm(wait)
        except KeyboardInterrupt:
            return EXIT_INTERRUPTED
        if remark:
            print(f"Release {verdict.release.number} has worked, and {remark}.", file=live.stream)
        else:
            print(f"{success_text} in {time.monotonic() - started_s:.1f}s.", file=live.stream)
        return EXIT_OK

    def _wait(self, cluster: Cluster, deadline_s: float, live: Live, verdict: Verdict) -> str:
        """Waits until all services are done and stable. Raises WaitedTooLong or CommandFailed.

        Returns "", or a remark if the release has succeeded but the wait ended early.
        """
        unsettled_services = {
            *self.changed,
            *self.unproven,
        }  # services recovering from earlier failures are added below
        settle_timer = SettleTimer(unsettled_services, self.settle_s)
        failures = _Failures(cluster, live, self.changed)
        next_check_s: float | None = None  # when to check again, once all tasks are ready
        earlier_task_ids: set[str] | None = None
        serving_lines: tuple[Line, ...] = ()  # the app's progress line, once only its routes and ports are pending
        earliest_recheck_s = 0.0  # the earliest time to ask the leader again
        # Whether the command waits only for old tasks to stop, or only for the leader's verdict.
        only_old_tasks_left = only_verdict_left = False
        while True:
            watch_deadline_s = deadline_s if next_check_s is None else min(next_check_s, deadline_s)
            try:
                for reply in watch_tasks(
                    cluster, f"watch {self.request.app}", self.request, watch_deadline_s, REFRESH_INTERVAL_S
                ):
                    if reply.revision < self.revision:  # this follower has not applied the change yet
                        continue
                    if self._ends_early(reply, verdict):
                        return "another deploy has followed it"
                    if earlier_task_ids is None:
                        earlier_task_ids = self._earlier_tasks(reply)
                        unsettled_services.update(
                            task.service
                            for task in reply.tasks
                            if task.attempt and not (task.status.ready or ended(task))
                        )
                    progress = self._progress(reply, earlier_task_ids)
                    now_s = time.monotonic()
                    previous_check_s = next_check_s
                    settled_s = settle_timer.settled_at_s(reply, now_s)
                    next_check_s = max(settled_s, earliest_recheck_s) if progress.done else None
                    is_settled = next_check_s is not None and next_check_s <= now_s
                    displayed_progress = progress
                    verdict.poll(now=is_settled or any(line.mark in _FAILING for line in progress.lines))
                    only_old_tasks_left = (
                        verdict.has_succeeded and self._progress(_without_old_tasks(reply), earlier_task_ids).done
                    )
                    only_verdict_left = verdict.accepts_ready_at_timeout and progress.done and settled_s <= now_s
                    if not is_settled and (unstable_services := settle_timer.unstable(now_s)):
                        displayed_progress = self._progress(reply, earlier_task_ids, unstable_services)
                    failures.report(reply)
                    live.show(Progress((*displayed_progress.lines, *serving_lines)))
                    if self._is_blocked_by_fault(progress, reply):
                        self._check_serving(cluster)
                    progress = _with_verdict(progress, verdict)
                    if progress.failed or self._has_fatal_failure(progress, reply):
                        raise self._failure(cluster, failures, progress, reply)
                    if (
                        verdict.has_failed
                        and reply.revision >= verdict.revision
                        and not _is_rolling_back(progress, reply)
                    ):
                        if any(line.mark in _FAILING for line in progress.lines):
                            raise self._failure(cluster, failures, progress, reply)
                        raise CommandFailed(self.operation, escape_controls(verdict.release.message), EXIT_TASKS_FAILED)
                    if self.stops and progress.done:
                        return ""
                    if is_settled and not verdict.allows_success:
                        next_check_s = earliest_recheck_s = time.monotonic() + CHECK_AGAIN_S
                    elif is_settled:
                        line = self._serving_line(cluster)
                        if serving_lines or line.mark != "done":
                            serving_lines = (line,)
                            live.show(Progress((*displayed_progress.lines, line)))
                        if line.mark == "done":
                            return ""
                        next_check_s = earliest_recheck_s = time.monotonic() + CHECK_AGAIN_S
                    if next_check_s != previous_check_s:
                        break  # restart the watch with the new deadline
            except WaitedTooLong:
                if next_check_s is None and only_old_tasks_left and self._serving_line(cluster).mark == "done":
                    return "old tasks are still stopping"
                if next_check_s is None or next_check_s > deadline_s:
                    if only_verdict_left and self._serving_line(cluster).mark == "done":
                        return ""
                    raise
                # Fetch one more listing before deciding, since this process may have stalled or lost its watch.
                next_check_s = None

    def _ends_early(self, reply: control_pb2.ListTasksReply, verdict: Verdict) -> bool:
        """Returns whether another deploy followed this release after it had succeeded.

        Raises CommandFailed for any other concurrent change or removal. A service's `deployed` is the app generation
        (a counter of deploys) that last changed it.
        """
        try:
            self._check_no_concurrent_change(reply)
        except CommandFailed as failure:
            verdict.poll(now=True)
            if verdict.has_failed and failure.exit_code == EXIT_OVERTAKEN:
                raise CommandFailed(
                    self.operation, escape_controls(verdict.release.message), EXIT_TASKS_FAILED
                ) from None
            if not (verdict.has_succeeded and any(service.deployed > self.generation for service in reply.services)):
                raise
            return True
        return False

    def _earlier_tasks(self, first_listing: control_pb2.ListTasksReply) -> set[str]:
        """Returns the ids of the tasks whose counts of failed attempts date from before this command."""
        return {
            task.meta.id
            for task in first_listing.tasks
            if task.service not in self.changed or 0 < task.meta.version < self.revision
        }

    def _progress(
        self,
        reply: control_pb2.ListTasksReply,
        earlier_task_ids: Collection[str],
        unstable_services: Collection[str] = (),
    ) -> Progress:
        """Returns the progress of the services that the command waits for."""
        progress = deploy_progress(
            reply, self.changed, earlier_task_ids, unstable_services, awaits_removals=bool(self.generation)
        )
        if self.only_services:
            selected_services = (service for service in reply.services if service.meta.name in self.services)
            names = {
                *self.services,
                *(dependency.service for service in selected_services for dependency in service.transition.depends_on),
            }
            return Progress(tuple(line for line in progress.lines if line.name in names))
        if not self.only_changed:
            return progress
        changed_services = (service for service in reply.services if service.meta.name in self.changed)
        names = {
            *self.changed,
            *(dependency.service for service in changed_services for dependency in service.spec.depends_on),
        }
        return Progress(tuple(line for line in progress.lines if line.name in names))

    def _is_blocked_by_fault(self, progress: Progress, reply: control_pb2.ListTasksReply) -> bool:
        """Returns whether a fault blocks an unfinished service. Other faults are reported when all services are done.

        A fault is an error that the leader has met while planning one of the app's objects.
        """
        awaited_services = {f"{self.request.app}/{line.name}" for line in progress.lines if line.mark != "done"}
        return any(
            fault.blocking and (fault.subject in awaited_services or fault.subject_kind != "service")
            for fault in reply.faults
        )

    def _check_serving(self, cluster: Cluster) -> CheckServingReply:
        """Raises CommandFailed if the app cannot be served. Asks the leader, since a listing's faults may be stale."""
        reply = check_serving(cluster, self.request.app)
        if reply.state == CheckServingReply.STATE_FAILED:
            raise CommandFailed(self.operation, escape_controls("; ".join(reply.errors)), EXIT_TASKS_FAILED)
        return reply

    def _serving_line(self, cluster: Cluster) -> Line:
        """Returns the progress of the app's routes and ports, and prints any warnings once they are served."""
        reply = self._check_serving(cluster)
        name = f"app {self.request.app}"
        if reply.state == CheckServingReply.STATE_WAITING:
            return Line(name, "going", "not served yet", tuple(reply.errors))
        for warning in reply.warnings:
            output.warn(warning)
        return Line(name, "done", "served")

    def _has_fatal_failure(self, progress: Progress, reply: control_pb2.ListTasksReply) -> bool:
        """Returns whether a changed service, or a dependency of an unfinished one, has failed.

        Unrelated earlier failures are reported when the other services are done.
        """
        unfinished_services = {line.name for line in progress.lines if line.mark == "going"}
        needed_services = {
            dependency.service
            for service in reply.services
            if service.meta.name in unfinished_services
            for dependency in _dependencies(service)
        }
        return any(
            line.mark == "failed" and (line.name in self.changed or line.name in needed_services)
            for line in progress.lines
        )

    def _check_no_concurrent_change(self, reply: control_pb2.ListTasksReply) -> None:
        """Raises CommandFailed if somebody else has removed or changed the awaited services."""
        by_name = {service.meta.name: service for service in reply.services}
        if self.generation:
            redeployed_services = [service for service in by_name.values() if service.deployed > self.generation]
            if redeployed_services:
                names = ", ".join(sorted(service.meta.name for service in redeployed_services))
                message = (
                    f"another deploy of {self.request.app} has changed {names} in the meantime; that one continues"
                )
                raise CommandFailed(self.operation, message, EXIT_OVERTAKEN)
        removed_names = sorted(name for name in self.services if name not in by_name or by_name[name].removing)
        if removed_names:
            subject = (
                f"app {self.request.app}" if len(removed_names) == len(self.services) else ", ".join(removed_names)
            )
            raise CommandFailed(self.operation, f"{subject} was removed meanwhile", EXIT_REMOVED)
        if toggled_names := sorted(name for name in self.services if by_name[name].stopped != self.stops):
            message = f"somebody has {'started' if self.stops else 'stopped'} {', '.join(toggled_names)} meanwhile"
            raise CommandFailed(self.operation, message, EXIT_OVERTAKEN)

    def _failure(
        self, cluster: Cluster, failures: _Failures, progress: Progress, reply: control_pb2.ListTasksReply
    ) -> CommandFailed:
        """Returns the error for the worst service, after printing the log and causes of its failed task."""
        app = self.request.app
        by_mark = {line.mark: line for line in reversed(progress.lines)}
        line = by_mark.get("failed") or by_mark.get("back") or by_mark["paused"]
        if line.mark != "paused" and (task := failed_task(reply.tasks, line.name)) is not None:
            failures.print_final_log(task)
            if (problems_reply := problems_if_known(cluster)) is not None:
                warn_of_causes(problems_reply.problems, {task.service_id})
        if line.mark == "failed":
            cause = "; ".join(line.reasons) or "tasks ended and are not to be restarted"
            message = f"{line.name}: {cause}{_describe_dependants(line, reply)}; see: fairway logs {app}/{line.name}"
            failed_services = {entry.name for entry in progress.lines if entry.mark in _FAILING}
            return ServicesFailed(self.operation, message, failed_services)
        if line.mark == "back":
            message = f"{line.name} was rolled back: {'; '.join(line.reasons) or 'by an operator'}"
            return CommandFailed(self.operation, message, EXIT_ROLLED_BACK)
        return CommandFailed(self.operation, f"{line.name}: {'; '.join(line.reasons) or 'paused'}", EXIT_PAUSED)


def _with_verdict(progress: Progress, verdict: Verdict) -> Progress:
    """Marks failed services as still in progress while the leader has yet to decide on them."""
    undecided_services = {line.name for line in progress.lines if line.mark == "failed" and verdict.decides(line.name)}
    return Progress(
        tuple(replace(line, mark="going") if line.name in undecided_services else line for line in progress.lines)
    )


def _is_rolling_back(progress: Progress, reply: control_pb2.ListTasksReply) -> bool:
    """Returns whether a service is rolling back without its app, or has done so while others still roll out."""
    names = {line.name for line in progress.lines if line.mark == "going"}
    unfinished_services = [service for service in reply.services if service.meta.name in names]
    if any(service.rollout.back_to and not service.rollout.of_app for service in unfinished_services):
        return True
    has_rolled_back = any(line.mark == "back" for line in progress.lines)
    # `released` means that the rollout no longer waits for dependencies.
    return has_rolled_back and any(
        service.rollout.released or not _dependencies(service) for service in unfinished_services
    )


def _dependencies(service: objects_pb2.Service) -> list[objects_pb2.Dependency]:
    return [*service.spec.depends_on, *service.transition.depends_on]


def _without_old_tasks(reply: control_pb2.ListTasksReply) -> control_pb2.ListTasksReply:
    """Returns the listing without stopping tasks, and without services that are being removed.

    A `retiring` service is one that the new release lacks. It is removed once that release has succeeded.
    """
    return control_pb2.ListTasksReply(
        services=[service for service in reply.services if not (service.removing or service.transition.retiring)],
        tasks=[task for task in reply.tasks if task.desired == objects_pb2.DESIRED_STATE_RUNNING],
    )


class _Failures:
    """Reports the first failure of a new task for each service and exit code, with the end of the task's log."""

    def __init__(self, cluster: Cluster, live: Live, services: Collection[str]) -> None:
        self._cluster = cluster
        self._live = live
        self._services = services
        self._ended_task_ids: set[str] | None = None  # None until the first listing
        self._reported_failures: set[tuple[str, int]] = set()  # (service, exit code)

    def report(self, reply: control_pb2.ListTasksReply) -> None:
        newly_ended_tasks = [
            task
            for task in reply.tasks
            if ended(task) and self._ended_task_ids is not None and task.meta.id not in self._ended_task_ids
        ]
        self._ended_task_ids = {task.meta.id for task in reply.tasks if ended(task)}
        generations = {service.meta.id: service.generation for service in reply.services}
        for task in newly_ended_tasks:
            failure_key = task.service, task.status.exit_code
            is_current = task.service in self._services and task.generation == generations.get(task.service_id)
            if (
                is_current
                and failure_key not in self._reported_failures
                and task.status.state == objects_pb2.TASK_STATE_FAILED
            ):
                self._reported_failures.add(failure_key)
                self._live.note(f"{task.meta.name} {reason(task)}", _last_lines(self._cluster, task))

    def print_final_log(self, task: objects_pb2.Task) -> None:
        """Prints the end of the task's log to standard error, unless a terminal still shows the same failure."""
        is_on_screen = (task.service, task.status.exit_code) in self._reported_failures and self._live.stream.isatty()
        if not is_on_screen and (lines := _last_lines(self._cluster, task)):
            print("\n  ".join([f"{task.meta.name} wrote last:", *lines]), file=sys.stderr)


def _describe_dependants(failed_line: Line, reply: control_pb2.ListTasksReply) -> str:
    """Describes what happens to the services that depend on the failed one."""
    dependants = [
        service
        for service in reply.services
        if any(dependency.service == failed_line.name for dependency in _dependencies(service))
        and not any(
            task.service_id == service.meta.id and _is_current_and_placed(task, service) for task in reply.tasks
        )
    ]
    if not dependants:
        return ""
    serving_service_ids = {task.service_id for task in reply.tasks if task.status.ready}
    on_previous_version = [service.meta.name for service in dependants if service.meta.id in serving_service_ids]
    not_started = [service.meta.name for service in dependants if service.meta.id not in serving_service_ids]
    return "".join(
        f"; {names_text(names, 'services')} {verb}"
        for names, verb in (
            (
                on_previous_version,
                "keeps the previous version" if len(on_previous_version) == 1 else "keep the previous version",
            ),
            (not_started, "is not started" if len(not_started) == 1 else "are not started"),
        )
        if names
    )


def _is_current_and_placed(task: objects_pb2.Task, service: objects_pb2.Service) -> bool:
    return bool(task.node_id) and task.generation == service.generation


def failed_task(tasks: Iterable[objects_pb2.Task], service: str) -> objects_pb2.Task | None:
    """Returns the service's latest task that ran and did not succeed."""
    failed_tasks = [
        task
        for task in tasks
        if task.service == service and ended(task) and task.status.started_unix_ms and not _succeeded(task.status)
    ]
    return max(failed_tasks, key=lambda task: (task.generation, task.status.finished_unix_ms), default=None)


def _last_lines(cluster: Cluster, task: objects_pb2.Task) -> list[str]:
    """Returns the last lines of the task's log, or none if it cannot be read."""
    request = control_pb2.LogsRequest(target=task.meta.id, tail_lines=LINES_MAX)
    try:
        chunks = cluster.stream("read its log", lambda control: control.Logs(request, timeout=READ_SECONDS_MAX))
        return [_format_log_line(line) for chunk in chunks for line in chunk.lines if line.unix_ns]
    except CommandFailed:
        return []


def _format_log_line(line: host_pb2.LogLine) -> str:
    """Returns a log line, truncated and with control characters escaped."""
    text = line.text[:LINE_BYTES_MAX].decode(errors="replace").expandtabs()
    return escape_controls(text.rstrip("\r"))


def _succeeded(status: objects_pb2.TaskStatus) -> bool:
    return status.state == objects_pb2.TASK_STATE_EXITED and status.exit_code == 0
