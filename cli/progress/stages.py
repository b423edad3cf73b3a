"""Computes the progress of a deploy or drain from a task listing. Pure.

Some fields of a service need explaining. `generation` is its current revision. `transition.retiring` means that the new
release lacks the service, which is removed once that release has succeeded. `skipped` means that a rollback restored
this revision without running it again. `traffic.switched` means that only the new tasks get traffic. A task's `attempt`
counts the consecutive failures in its slot before it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Container, Iterable
from dataclasses import dataclass, replace

from cli.printing import humanize
from cli.printing import jobs as job_lines
from cli.printing.output import paint
from proto import control_pb2, objects_pb2
from proto.rules.deploy_outcome import TRIES_WITH_DEPENDENCIES_MAX, tries_max
from spec.formatting import in_tenant

REASONS_SHOWN_MAX = 3  # per service
_FIRST_ENDED_STATE = objects_pb2.TASK_STATE_EXITED
_STATES = objects_pb2.TaskState.DESCRIPTOR


@dataclass(frozen=True)
class Line:
    """Holds one service's progress.

    `mark` is its state: "done", "going" (in progress), "failed", "back" (rolled back) or "paused".
    """

    name: str
    mark: str
    text: str
    reasons: tuple[str, ...] = ()


@dataclass(frozen=True)
class Progress:
    lines: tuple[Line, ...]

    @property
    def done(self) -> bool:
        return all(line.mark == "done" for line in self.lines)

    @property
    def failed(self) -> bool:
        """Returns whether everything has finished, but not all of it successfully."""
        return not self.done and all(line.mark != "going" for line in self.lines)


def ended(task: objects_pb2.Task) -> bool:
    """Returns whether the task has exited, failed, or been lost with its host."""
    return task.status.state >= _FIRST_ENDED_STATE


def deploy_progress(
    reply: control_pb2.ListTasksReply,
    changed: Container[str] = (),
    earlier_task_ids: Container[str] = (),
    unstable: Container[str] = (),
    awaits_removals: bool = False,
) -> Progress:
    """Returns a progress line for each service. The listing must include ended tasks.

    A service is done when its rollout has finished, no older task runs, and all desired tasks of its current generation
    are ready, or have completed and will not restart.

    `changed` names the services for which a rollback is a failure. `earlier_task_ids` are the tasks whose predecessors
    failed before the wait began; each gets one more attempt. `unstable` names services that are not done yet even if
    their tasks are ready.
    """
    by_service: dict[str, list[objects_pb2.Task]] = {}
    for task in reply.tasks:
        by_service.setdefault(task.service_id, []).append(task)
    services = sorted(reply.services, key=lambda service: service.meta.name)
    lines = []
    for service in services:
        if service.spec.job.once and not service.removing and len(services) > 1:
            continue  # a task of `fairway run` belongs to no release
        tasks = by_service.get(service.meta.id, [])
        if service.transition.retiring and awaits_removals:
            lines.append(_retirement_line(service, tasks))
            continue
        if 0 < service.cancelled_generation == service.generation and not (service.removing or service.stopped):
            lines.append(Line(service.meta.name, "failed", "cancelled", ("an operator has cancelled it",)))
            continue
        if service.stopped and not service.removing:
            lines.append(_stop_line(service, tasks))
            continue
        stable = service.meta.name not in unstable or job_lines.is_job(service)
        line = _service_line(service, tasks, earlier_task_ids, stable)
        resumable_slots = _resumable_slots(service, tasks)
        if (
            service.HasField("rollout")
            and not service.removing
            and not (resumable_slots and len(resumable_slots) == len(_slots(service, tasks)))
        ):
            line = with_rollout(line, service, service.meta.name in changed)
        lines.append(line if stable or line.mark != "done" else replace(line, mark="going"))
    if any(line.mark not in ("going", "done") for line in lines):  # retiring services stay if the release stops
        retiring_names = {service.meta.name for service in services if service.transition.retiring}
        lines = [replace(line, mark="done") if line.name in retiring_names else line for line in lines]
    return Progress(tuple(lines))


def _retirement_line(service: objects_pb2.Service, tasks: list[objects_pb2.Task]) -> Line:
    name = service.meta.name
    if (service.skipped or job_lines.is_job(service)) and not all(map(ended, tasks)):
        return Line(name, "done", f"stays until its run has ended; `fairway cancel {service.app}/{name}` ends it")
    if service.skipped:
        return Line(name, "done", "not run again")
    return Line(name, "going", "stays until the release has worked")


def _stop_line(service: objects_pb2.Service, tasks: list[objects_pb2.Task]) -> Line:
    if remaining_count := sum(not ended(task) for task in tasks):
        return Line(service.meta.name, "going", f"stopping, {humanize.plural(remaining_count, 'task')} left")
    return Line(service.meta.name, "done", "stopped")


def with_rollout(line: Line, service: objects_pb2.Service, changed: bool) -> Line:
    """Adjusts a service's progress line for the state of its rollout.

    In a rollback, `back_to` is the revision that is restored, and `of_app` means that the whole app is rolled back.
    """
    rollout = service.rollout
    state = objects_pb2.Rollout
    messages = (rollout.message,) if rollout.message else ()
    if rollout.generation != service.generation:
        return line
    match rollout.state:
        case state.STATE_PAUSED | state.STATE_WAITING:
            return Line(line.name, "paused", line.text, messages)
        case state.STATE_FAILED:
            return Line(line.name, "failed", line.text, messages)
        case state.STATE_GOING if rollout.back_to:
            mark = "failed" if line.mark == "failed" and rollout.of_app else "going"
            reasons = (*line.reasons, *messages) if rollout.of_app else messages
            return Line(line.name, mark, f"going back to revision {rollout.back_to}: {line.text}", reasons)
        case state.STATE_GOING:
            has_failure_action = service.spec.update.failure_action != objects_pb2.FAILURE_ACTION_UNSPECIFIED
            mark = "failed" if line.mark == "failed" and not has_failure_action else "going"
            return Line(line.name, mark, line.text, (*line.reasons, *messages))
        case state.STATE_DONE if rollout.back_to and changed and not rollout.of_app:
            mark = "going" if line.mark == "going" and not service.HasField("traffic") else "back"
            return Line(line.name, mark, f"back at revision {rollout.back_to}: {line.text}", messages)
        case state.STATE_DONE if rollout.failed_slots or (service.HasField("traffic") and line.mark == "done"):
            return Line(line.name, "done", line.text, messages)  # failures are tolerated, or older tasks are kept
    return line


def _service_line(
    service: objects_pb2.Service, tasks: list[objects_pb2.Task], earlier_task_ids: Container[str], stable: bool
) -> Line:
    if service.removing:
        remaining_count = sum(not ended(task) for task in tasks)
        return Line(service.meta.name, "going", f"removing, {humanize.plural(remaining_count, 'task')} left")
    if job_lines.is_job(service):
        return job_line(service, tasks)
    if service.skipped and not service.spec.replicas and all(map(ended, tasks)):
        return Line(service.meta.name, "done", "not run again")
    slots = _slots(service, tasks)
    if not slots and service.spec.kind == objects_pb2.SERVICE_KIND_GLOBAL:
        return Line(service.meta.name, "going", "no task yet", ("no host that is up matches its constraints",))
    if resumable_slots := _resumable_slots(service, tasks):
        slots = set(slots) - resumable_slots
    desired_count = len(slots)
    newest_by_slot: dict[int, objects_pb2.Task] = {}
    for task in tasks:
        if task.generation != service.generation or task.slot not in slots:
            continue
        if service.stopped_generation and task.desired != objects_pb2.DESIRED_STATE_RUNNING:
            continue  # the task predates the service's last stop
        previous = newest_by_slot.get(task.slot)
        if previous is None or _recency(task) > _recency(previous):
            newest_by_slot[task.slot] = task
    current_ids = {task.meta.id for task in newest_by_slot.values()}
    old_tasks = [task for task in tasks if not ended(task) and task.meta.id not in current_ids]
    unhealthy_slots = {task.slot for task in tasks if task.generation == service.generation and _was_unhealthy(task)}
    marks = Counter(
        _slot_mark(
            task,
            task.attempt + 1
            if task.meta.id in earlier_task_ids
            else tries_max(service.spec, task.slot in unhealthy_slots),
        )
        for task in newest_by_slot.values()
    )
    ready_count = marks["ready"] + marks["completed"]
    reasons = _reasons(newest_by_slot.values())
    state = "completed" if marks["completed"] and not marks["ready"] else "ready"
    if not stable and marks["ready"] == desired_count:
        state = "started, not stable yet"
    if serving_count := sum(
        task.status.ready and task.desired == objects_pb2.DESIRED_STATE_RUNNING for task in old_tasks
    ):
        text = f"{humanize.plural(serving_count, 'older task')} serving, {ready_count}/{desired_count} new {state}"
    else:
        text = f"{ready_count}/{desired_count} {state}" + (
            f", {humanize.plural(len(old_tasks), 'older task')} still running" if old_tasks else ""
        )
    if resumable_slots:
        text += f"; {len(resumable_slots)} more cut off, to follow on their return"
    if ready_count == desired_count and (not old_tasks or service.traffic.switched):
        return Line(service.meta.name, "done", text)
    if marks["failed"]:
        return Line(service.meta.name, "failed", text, reasons)
    return Line(service.meta.name, "going", text, reasons)


def job_line(service: objects_pb2.Service, tasks: list[objects_pb2.Task], number: int = 0) -> Line:
    """Returns the progress of a job's run `number`, or by default of the current generation's latest run."""
    mark, text, reasons = job_lines.run_progress(service, tasks, number)
    run = job_lines.find_run(service, number)
    if mark == "going" and run is not None:
        run_tasks = [
            task for task in tasks if task.run == run.number and task.desired == objects_pb2.DESIRED_STATE_RUNNING
        ]
        reasons = _reasons(task for task in run_tasks if task.status.state != objects_pb2.TASK_STATE_RUNNING)
    older_tasks = (task for task in tasks if task.generation != service.generation and task.node_id and not ended(task))
    if mark == "going" and not (reasons or number) and (active_task := next(older_tasks, None)) is not None:
        reasons = (f"waits for the run at work; `fairway cancel {service.app}/{active_task.service}` ends it",)
    return Line(service.meta.name, mark, text, reasons)


def _slots(service: objects_pb2.Service, tasks: list[objects_pb2.Task]) -> Collection[int]:
    """Returns the slots that should have a task. A global service has one per host."""
    if service.spec.kind == objects_pb2.SERVICE_KIND_GLOBAL:
        return {task.slot for task in tasks if task.desired == objects_pb2.DESIRED_STATE_RUNNING}
    return range(1, service.spec.replicas + 1)


def _resumable_slots(service: objects_pb2.Service, tasks: list[objects_pb2.Task]) -> set[int]:
    """Returns the slots reserved for tasks that may resume when their host reconnects. A deploy does not await them."""
    desired_tasks = [task for task in tasks if task.desired == objects_pb2.DESIRED_STATE_RUNNING]
    resumable_slots = {task.slot for task in desired_tasks if task.absence.kept and task.absence.resumable}
    return resumable_slots and resumable_slots.intersection(_slots(service, tasks)) - {
        task.slot for task in desired_tasks if not ended(task)
    }


def _recency(task: objects_pb2.Task) -> tuple[bool, int, int, str]:
    # A live task is newer than an ended one, even if the clocks of two leaders disagreed.
    return not ended(task), task.attempt, task.meta.created_unix_ms, task.meta.id


def restarts_always(task: objects_pb2.Task) -> bool:
    """Returns whether the task is restarted even after a successful exit. A job's task never is."""
    in_job = task.spec.kind in job_lines.JOB_KINDS
    return task.spec.restart.condition == objects_pb2.RestartPolicy.CONDITION_ANY and not in_job


def _was_unhealthy(task: objects_pb2.Task) -> bool:
    return ended(task) and task.status.health == objects_pb2.HEALTH_UNHEALTHY


def _slot_mark(task: objects_pb2.Task, tries: int = TRIES_WITH_DEPENDENCIES_MAX) -> str:
    state = task.status.state
    restart = task.spec.restart
    if state == objects_pb2.TASK_STATE_RUNNING and task.status.ready:
        return "ready"
    if state == objects_pb2.TASK_STATE_RUNNING and task.status.spared:  # unhealthy, but its host lets it run
        return "failed"
    policy = objects_pb2.RestartPolicy
    if state == objects_pb2.TASK_STATE_EXITED and task.status.exit_code == 0:
        return "going" if restart.condition == policy.CONDITION_ANY else "completed"
    if state == objects_pb2.TASK_STATE_LOST and restart.condition == policy.CONDITION_NONE:
        return "failed"  # its outcome is unknown, and it will not run again
    if state in (objects_pb2.TASK_STATE_EXITED, objects_pb2.TASK_STATE_FAILED):
        attempts_exhausted = 0 < restart.max_attempts <= task.attempt
        if restart.condition == policy.CONDITION_NONE or attempts_exhausted:
            return "failed"
    return "failed" if task.attempt >= tries else "going"


def _reasons(tasks: Iterable[objects_pb2.Task]) -> tuple[str, ...]:
    """Returns why tasks are not ready, grouping those with the same reason."""
    names: dict[str, list[str]] = {}
    for task in sorted(tasks, key=lambda task: task.slot):
        if _slot_mark(task) in ("ready", "completed"):
            continue
        names.setdefault(reason(task), []).append(task.meta.name)
    lines = [f"{_list_names(task_names)} {text}" for text, task_names in names.items() if text]
    if len(lines) > REASONS_SHOWN_MAX:
        lines[REASONS_SHOWN_MAX:] = [f"and {len(lines) - REASONS_SHOWN_MAX} more"]
    return tuple(lines)


def _list_names(names: list[str]) -> str:
    if len(names) <= 2:
        return " and ".join(names)
    return f"{names[0]} and {len(names) - 1} more"


def reason(task: objects_pb2.Task) -> str:
    """Describes a task's state, such as "pending: no host has 64G of memory", and mentions earlier failures."""
    status = task.status
    text = humanize.enum(_STATES, status.state) or "new"
    if ended(task) and not status.message and status.exit_code:
        text += f": exit status {status.exit_code}"
    elif status.health == objects_pb2.HEALTH_UNHEALTHY and not status.message:
        text += ": unhealthy"
    elif status.state == objects_pb2.TASK_STATE_RUNNING and not status.message:
        text += ", not ready yet"
    if status.out_of_memory:
        text += ", out of memory"
    if status.message:
        text = status.message if status.message.startswith(f"{text}; ") else f"{text}: {status.message}"
    message_has_count = status.state == objects_pb2.TASK_STATE_PENDING and task.not_before_unix_ms and status.message
    if task.attempt and not message_has_count:
        text += f" (after {task.attempt} failures in a row)" if task.attempt > 1 else " (restarted)"
    return text


def drain_progress(
    reply: control_pb2.ListTasksReply, node: objects_pb2.Node, pending_reasons: dict[str, list[str]]
) -> Progress:
    """Returns a drain's progress. It is done when the node has no live tasks.

    `pending_reasons` maps service ids to the reasons why their tasks are pending.
    """
    remaining_counts: Counter[tuple[str, str]] = Counter()
    for task in reply.tasks:
        if task.node_id == node.meta.id and not ended(task):
            remaining_counts[in_tenant(f"{task.app}/{task.service}", task.meta.tenant), task.service_id] += 1
    if not remaining_counts:
        return Progress((Line(node.meta.name, "done", "no tasks left"),))
    lines = []
    for (name, service_id), count in sorted(remaining_counts.items()):
        reasons = tuple(pending_reasons.get(service_id, [])[:REASONS_SHOWN_MAX])
        lines.append(Line(name, "going", f"{humanize.plural(count, 'task')} left on {node.meta.name}", reasons))
    return Progress(tuple(lines))


def successor_line(drained: control_pb2.DrainedService, reply: control_pb2.ListTasksReply) -> Line:
    """Returns the progress of replacing the tasks that a service had on a drained host."""
    name = in_tenant(f"{drained.app}/{drained.service}", drained.tenant)
    tasks = [
        task
        for task in reply.tasks
        if task.service_id == drained.service_id
        and task.slot in drained.slots
        and task.desired == objects_pb2.DESIRED_STATE_RUNNING
    ]
    service = next((candidate for candidate in reply.services if candidate.meta.id == drained.service_id), None)
    if service is None or service.removing or not (slots := {*drained.slots}.intersection(_slots(service, tasks))):
        return Line(name, "done", "no longer wanted")
    ready_tasks = [task for task in tasks if _slot_mark(task) in ("ready", "completed")]
    if not (missing_slots := slots - {task.slot for task in ready_tasks}):
        hosts = {node.meta.name for node in reply.nodes if any(task.node_id == node.meta.id for task in ready_tasks)}
        return Line(name, "done", f"ready on {_list_names(sorted(hosts))}")
    if not drained.awaited:  # the drain does not wait for this service's replacements
        return Line(
            name, "done", f"stopped; {humanize.plural(len(missing_slots), 'task')} not replaced yet", _reasons(tasks)
        )
    has_failed = any(_slot_mark(task, tries_max(service.spec)) == "failed" for task in tasks)
    return Line(
        name, "failed" if has_failed else "going", f"{len(slots - missing_slots)}/{len(slots)} moved", _reasons(tasks)
    )


_MARKS = {
    "done": ("✔", "green"),
    "going": ("…", "cyan"),
    "failed": ("✘", "red"),
    "back": ("↶", "red"),
    "paused": ("‖", "yellow"),
}


def render(progress: Progress, width_columns: int, colour: bool) -> list[str]:
    """Formats the progress as lines that fit the terminal's width."""
    rendered_lines = []
    name_width = max((len(line.name) for line in progress.lines), default=0)
    for line in progress.lines:
        mark, mark_colour = _MARKS[line.mark]
        body = _truncate(f"{line.name.ljust(name_width)}   {line.text}", width_columns - 4)
        rendered_lines.append(f"  {paint(mark, mark_colour, colour)} {body}")
        rendered_lines.extend(
            "      " + paint(_truncate(text, width_columns - 6), "yellow", colour) for text in line.reasons
        )
    return rendered_lines


def _truncate(text: str, width_columns: int) -> str:
    text = " ".join(text.split("\n"))
    return text if len(text) <= max(1, width_columns) else text[: max(1, width_columns) - 1] + "…"
