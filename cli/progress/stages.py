"""How far a deploy or a drain is, from one listing of tasks. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Container, Iterable
from dataclasses import dataclass, replace

from cli.printing import jobs as job_lines
from cli.printing import words
from cli.printing.output import paint
from proto import control_pb2, objects_pb2
from proto.rules.deploy_outcome import TRIES_WITH_OTHERS_MAX, tries_max
from spec.formatting import in_tenant

REASONS_SHOWN_MAX = 3  # of one service
_ENDED_FROM = objects_pb2.TASK_STATE_EXITED
_STATES = objects_pb2.TaskState.DESCRIPTOR


@dataclass(frozen=True)
class Line:
    """One service's progress. `mark` is "done", "going", "failed", "back" (the version before it is) or "paused"."""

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
        """Nothing is under way any more, and something is not as it was asked for."""
        return not self.done and all(line.mark != "going" for line in self.lines)


def ended(task: objects_pb2.Task) -> bool:
    """Exited, failed, or lost with its host."""
    return task.status.state >= _ENDED_FROM


def deploy_progress(
    reply: control_pb2.ListTasksReply,
    changed: Container[str] = (),
    earlier: Container[str] = (),
    unstable: Container[str] = (),
    awaits_removals: bool = False,
) -> Progress:
    """Done when every service has its wanted tasks of its own generation ready, or completed where they are
    not restarted, and no other task of it runs, and its rollout says so too. The listing must hold ended tasks too.
    `changed`: names of services of which a rollback is not what was asked for. `earlier`: ids of tasks whose
    predecessors had failed before the wait began; each gets its try. `unstable`: names of services that are not done
    yet, even if their tasks are ready."""
    by_service: dict[str, list[objects_pb2.Task]] = {}
    for task in reply.tasks:
        by_service.setdefault(task.service_id, []).append(task)
    services = sorted(reply.services, key=lambda service: service.meta.name)
    lines = []
    for each in services:
        if each.spec.job.once and not each.removing and len(services) > 1:
            continue  # a task of `fairway run` belongs to no release
        tasks = by_service.get(each.meta.id, [])
        if each.transition.retiring and awaits_removals:
            lines.append(_retirement_line(each, tasks))
            continue
        if 0 < each.cancelled_generation == each.generation and not (each.removing or each.stopped):
            lines.append(Line(each.meta.name, "failed", "cancelled", ("an operator has cancelled it",)))
            continue
        if each.stopped and not each.removing:
            lines.append(_stop_line(each, tasks))
            continue
        stable = each.meta.name not in unstable or job_lines.is_job(each)
        line, kept = _service_line(each, tasks, earlier, stable), _kept_slots(each, tasks)
        if each.HasField("rollout") and not each.removing and not (kept and len(kept) == len(_slots(each, tasks))):
            line = with_rollout(line, each, each.meta.name in changed)
        lines.append(line if stable or line.mark != "done" else replace(line, mark="going"))
    if any(line.mark not in ("going", "done") for line in lines):  # then no removal follows
        retiring = {each.meta.name for each in services if each.transition.retiring}
        lines = [replace(line, mark="done") if line.name in retiring else line for line in lines]
    return Progress(tuple(lines))


def _retirement_line(service: objects_pb2.Service, tasks: list[objects_pb2.Task]) -> Line:
    name = service.meta.name
    if (service.skipped or job_lines.is_job(service)) and not all(map(ended, tasks)):
        return Line(name, "done", f"stays until its run has ended; `fairway cancel {service.app}/{name}` ends it")
    if service.skipped:
        return Line(name, "done", "not run again")
    return Line(name, "going", "stays until the release has worked")


def _stop_line(service: objects_pb2.Service, tasks: list[objects_pb2.Task]) -> Line:
    if left := sum(not ended(task) for task in tasks):
        return Line(service.meta.name, "going", f"stopping, {words.plural(left, 'task')} left")
    return Line(service.meta.name, "done", "stopped")


def with_rollout(line: Line, service: objects_pb2.Service, changed: bool) -> Line:
    """The line of a service's tasks together with what its rollout is at."""
    rollout, state = service.rollout, objects_pb2.Rollout
    said = (rollout.message,) if rollout.message else ()
    if rollout.generation != service.generation:
        return line
    match rollout.state:
        case state.STATE_PAUSED | state.STATE_WAITING:
            return Line(line.name, "paused", line.text, said)
        case state.STATE_FAILED:
            return Line(line.name, "failed", line.text, said)
        case state.STATE_GOING if rollout.back_to:
            mark = "failed" if line.mark == "failed" and rollout.of_app else "going"
            reasons = (*line.reasons, *said) if rollout.of_app else said
            return Line(line.name, mark, f"going back to revision {rollout.back_to}: {line.text}", reasons)
        case state.STATE_GOING:
            decides = service.spec.update.failure_action != objects_pb2.FAILURE_ACTION_UNSPECIFIED
            mark = "failed" if line.mark == "failed" and not decides else "going"
            return Line(line.name, mark, line.text, (*line.reasons, *said))
        case state.STATE_DONE if rollout.back_to and changed and not rollout.of_app:
            mark = "going" if line.mark == "going" and not service.HasField("traffic") else "back"
            return Line(line.name, mark, f"back at revision {rollout.back_to}: {line.text}", said)
        case state.STATE_DONE if rollout.failed_slots or (service.HasField("traffic") and line.mark == "done"):
            return Line(line.name, "done", line.text, said)  # failures are let pass, or older tasks are kept
    return line


def _service_line(
    service: objects_pb2.Service, tasks: list[objects_pb2.Task], earlier: Container[str], stable: bool
) -> Line:
    if service.removing:
        left = sum(not ended(task) for task in tasks)
        return Line(service.meta.name, "going", f"removing, {words.plural(left, 'task')} left")
    if job_lines.is_job(service):
        return job_line(service, tasks)
    if service.skipped and not service.spec.replicas and all(map(ended, tasks)):
        return Line(service.meta.name, "done", "not run again")
    slots = _slots(service, tasks)
    if not slots and service.spec.kind == objects_pb2.SERVICE_KIND_GLOBAL:
        return Line(service.meta.name, "going", "no task yet", ("no host that is up matches its constraints",))
    if kept := _kept_slots(service, tasks):
        slots = set(slots) - kept
    wanted = len(slots)
    newest: dict[int, objects_pb2.Task] = {}
    for task in tasks:
        if task.generation != service.generation or task.slot not in slots:
            continue
        if service.stopped_generation and task.desired != objects_pb2.DESIRED_STATE_RUNNING:
            continue  # it is from before the stop
        known = newest.get(task.slot)
        if known is None or _rank(task) > _rank(known):
            newest[task.slot] = task
    current = {task.meta.id for task in newest.values()}
    old = [task for task in tasks if not ended(task) and task.meta.id not in current]
    unhealthy = {task.slot for task in tasks if task.generation == service.generation and _was_unhealthy(task)}
    marks = Counter(
        _slot_mark(
            task, task.attempt + 1 if task.meta.id in earlier else tries_max(service.spec, task.slot in unhealthy)
        )
        for task in newest.values()
    )
    ready = marks["ready"] + marks["completed"]
    reasons = _reasons(newest.values())
    state = "completed" if marks["completed"] and not marks["ready"] else "ready"
    if not stable and marks["ready"] == wanted:
        state = "started, not stable yet"
    if serving := sum(task.status.ready and task.desired == objects_pb2.DESIRED_STATE_RUNNING for task in old):
        text = f"{words.plural(serving, 'older task')} serving, {ready}/{wanted} new {state}"
    else:
        text = f"{ready}/{wanted} {state}" + (f", {words.plural(len(old), 'older task')} still running" if old else "")
    if kept:
        text += f"; {len(kept)} more cut off, to follow on their return"
    if ready == wanted and (not old or service.traffic.switched):
        return Line(service.meta.name, "done", text)
    if marks["failed"]:
        return Line(service.meta.name, "failed", text, reasons)
    return Line(service.meta.name, "going", text, reasons)


def job_line(service: objects_pb2.Service, tasks: list[objects_pb2.Task], number: int = 0) -> Line:
    """How far a job's run is: that of its number, or the last one of the service as it is now."""
    mark, text, why = job_lines.course(service, tasks, number)
    run = job_lines.find_run(service, number)
    if mark == "going" and run is not None:
        its = [task for task in tasks if task.run == run.number and task.desired == objects_pb2.DESIRED_STATE_RUNNING]
        why = _reasons(task for task in its if task.status.state != objects_pb2.TASK_STATE_RUNNING)
    older = (task for task in tasks if task.generation != service.generation and task.node_id and not ended(task))
    if mark == "going" and not (why or number) and (at_work := next(older, None)) is not None:
        why = (f"waits for the run at work; `fairway cancel {service.app}/{at_work.service}` ends it",)
    return Line(service.meta.name, mark, text, why)


def _slots(service: objects_pb2.Service, tasks: list[objects_pb2.Task]) -> Collection[int]:
    """The slots that are to have a task; those of a global service are its hosts."""
    if service.spec.kind == objects_pb2.SERVICE_KIND_GLOBAL:
        return {task.slot for task in tasks if task.desired == objects_pb2.DESIRED_STATE_RUNNING}
    return range(1, service.spec.replicas + 1)


def _kept_slots(service: objects_pb2.Service, tasks: list[objects_pb2.Task]) -> set[int]:
    """Those that wait for a host that is down, and for which nobody else waits."""
    wanted = [task for task in tasks if task.desired == objects_pb2.DESIRED_STATE_RUNNING]
    kept = {task.slot for task in wanted if task.absence.kept and task.absence.resumable}
    return kept and kept.intersection(_slots(service, tasks)) - {task.slot for task in wanted if not ended(task)}


def _rank(task: objects_pb2.Task) -> tuple[bool, int, int, str]:
    # A task that goes on is newer than one that ended, whatever the clocks of two leaders said.
    return not ended(task), task.attempt, task.meta.created_unix_ms, task.meta.id


def restarts_always(task: objects_pb2.Task) -> bool:
    """Another task follows even where this one ends with success; a job's does not."""
    in_job = task.spec.kind in job_lines.JOB_KINDS
    return task.spec.restart.condition == objects_pb2.RestartPolicy.CONDITION_ANY and not in_job


def _was_unhealthy(task: objects_pb2.Task) -> bool:
    return ended(task) and task.status.health == objects_pb2.HEALTH_UNHEALTHY


def _slot_mark(task: objects_pb2.Task, tries: int = TRIES_WITH_OTHERS_MAX) -> str:
    state, restart = task.status.state, task.spec.restart
    if state == objects_pb2.TASK_STATE_RUNNING and task.status.ready:
        return "ready"
    if state == objects_pb2.TASK_STATE_RUNNING and task.status.spared:
        return "failed"
    policy = objects_pb2.RestartPolicy
    if state == objects_pb2.TASK_STATE_EXITED and task.status.exit_code == 0:
        return "going" if restart.condition == policy.CONDITION_ANY else "completed"
    if state == objects_pb2.TASK_STATE_LOST and restart.condition == policy.CONDITION_NONE:
        return "failed"  # nobody knows whether it did what it was to do, and it is not run again
    if state in (objects_pb2.TASK_STATE_EXITED, objects_pb2.TASK_STATE_FAILED):
        spent = 0 < restart.max_attempts <= task.attempt
        if restart.condition == policy.CONDITION_NONE or spent:
            return "failed"
    return "failed" if task.attempt >= tries else "going"


def _reasons(tasks: Iterable[objects_pb2.Task]) -> tuple[str, ...]:
    """What the tasks that are not ready say, the same words once."""
    names: dict[str, list[str]] = {}
    for task in sorted(tasks, key=lambda task: task.slot):
        if _slot_mark(task) in ("ready", "completed"):
            continue
        names.setdefault(reason(task), []).append(task.meta.name)
    shown = [f"{_list_names(who)} {why}" for why, who in names.items() if why]
    if len(shown) > REASONS_SHOWN_MAX:
        shown[REASONS_SHOWN_MAX:] = [f"and {len(shown) - REASONS_SHOWN_MAX} more"]
    return tuple(shown)


def _list_names(names: list[str]) -> str:
    if len(names) <= 2:
        return " and ".join(names)
    return f"{names[0]} and {len(names) - 1} more"


def reason(task: objects_pb2.Task) -> str:
    """ "pending: no host has 64G of memory"; what it failed of before, where it is tried again."""
    status = task.status
    text = words.enum(_STATES, status.state) or "new"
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
    says_count = status.state == objects_pb2.TASK_STATE_PENDING and task.not_before_unix_ms and status.message
    if task.attempt and not says_count:
        text += f" (after {task.attempt} failures in a row)" if task.attempt > 1 else " (restarted)"
    return text


def drain_progress(reply: control_pb2.ListTasksReply, node: objects_pb2.Node, why: dict[str, list[str]]) -> Progress:
    """Done when no task that goes on is left on the node. `why`: pending reasons by service id."""
    left: Counter[tuple[str, str]] = Counter()
    for task in reply.tasks:
        if task.node_id == node.meta.id and not ended(task):
            left[in_tenant(f"{task.app}/{task.service}", task.meta.tenant), task.service_id] += 1
    if not left:
        return Progress((Line(node.meta.name, "done", "no tasks left"),))
    lines = []
    for (name, service_id), count in sorted(left.items()):
        reasons = tuple(why.get(service_id, [])[:REASONS_SHOWN_MAX])
        lines.append(Line(name, "going", f"{words.plural(count, 'task')} left on {node.meta.name}", reasons))
    return Progress(tuple(lines))


def successor_line(drained: control_pb2.DrainedService, reply: control_pb2.ListTasksReply) -> Line:
    """Says where the tasks of a service have gone that served on a drained host."""
    name = in_tenant(f"{drained.app}/{drained.service}", drained.tenant)
    tasks = [
        task
        for task in reply.tasks
        if task.service_id == drained.service_id
        and task.slot in drained.slots
        and task.desired == objects_pb2.DESIRED_STATE_RUNNING
    ]
    service = next((each for each in reply.services if each.meta.id == drained.service_id), None)
    if service is None or service.removing or not (slots := {*drained.slots}.intersection(_slots(service, tasks))):
        return Line(name, "done", "no longer wanted")
    ready = [task for task in tasks if _slot_mark(task) in ("ready", "completed")]
    if not (missing := slots - {task.slot for task in ready}):
        hosts = {node.meta.name for node in reply.nodes if any(task.node_id == node.meta.id for task in ready)}
        return Line(name, "done", f"ready on {_list_names(sorted(hosts))}")
    if not drained.awaited:
        return Line(name, "done", f"stopped; {words.plural(len(missing), 'task')} not replaced yet", _reasons(tasks))
    failed = any(_slot_mark(task, tries_max(service.spec)) == "failed" for task in tasks)
    return Line(name, "failed" if failed else "going", f"{len(slots - missing)}/{len(slots)} moved", _reasons(tasks))


_MARKS = {
    "done": ("✔", "green"),
    "going": ("…", "cyan"),
    "failed": ("✘", "red"),
    "back": ("↶", "red"),
    "paused": ("‖", "yellow"),
}


def render(progress: Progress, width_columns: int, colour: bool) -> list[str]:
    """Lines for a terminal, none wider than it."""
    found = []
    longest = max((len(line.name) for line in progress.lines), default=0)
    for line in progress.lines:
        mark, paint_with = _MARKS[line.mark]
        body = _cut(f"{line.name.ljust(longest)}   {line.text}", width_columns - 4)
        found.append(f"  {paint(mark, paint_with, colour)} {body}")
        found.extend("      " + paint(_cut(each, width_columns - 6), "yellow", colour) for each in line.reasons)
    return found


def _cut(text: str, width_columns: int) -> str:
    text = " ".join(text.split("\n"))
    return text if len(text) <= max(1, width_columns) else text[: max(1, width_columns) - 1] + "…"
