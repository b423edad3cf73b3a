"""Formats the runs and schedules of jobs. A service's `generation` is its current revision. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from cli.printing import humanize
from proto import objects_pb2
from spec.rehearsal import HELD_BACK

JOB_KINDS = (objects_pb2.SERVICE_KIND_JOB, objects_pb2.SERVICE_KIND_GLOBAL_JOB)
_OUTCOMES = {
    objects_pb2.JobRun.OUTCOME_NONE: "running",
    objects_pb2.JobRun.OUTCOME_SUCCEEDED: "succeeded",
    objects_pb2.JobRun.OUTCOME_FAILED: "failed",
    objects_pb2.JobRun.OUTCOME_STOPPED: "stopped",
}


def is_job(service: objects_pb2.Service) -> bool:
    return service.spec.kind in JOB_KINDS


def find_run(service: objects_pb2.Service, number: int = 0) -> objects_pb2.JobRun | None:
    """Returns run `number`, or by default the current generation's latest run. Returns None if there is none."""
    matching_runs = [
        run for run in service.runs if (run.number == number if number else run.generation == service.generation)
    ]
    return matching_runs[-1] if matching_runs else None


def format_outcome(run: objects_pb2.JobRun) -> str:
    return _OUTCOMES[run.outcome]


def format_run(run: objects_pb2.JobRun, now_unix_ms: int) -> str:
    """Formats a run, such as "run 3 failed after 12s, 2 of 5 completed: work.2: exit code 1"."""
    text = f"run {run.number} {format_outcome(run)}"
    if run.finished_unix_ms:
        text += f" after {humanize.duration(run.finished_unix_ms - run.started_unix_ms)}"
    else:
        text += f" for {humanize.duration(now_unix_ms - run.started_unix_ms)}"
    text += f", {run.succeeded} of {run.wanted} completed"
    return text + (f": {run.message}" if run.message else "")


def format_schedule(service: objects_pb2.Service, held: bool = False) -> str:
    """Formats a schedule, such as "0 3 * * * (Europe/Berlin), next at 2026-03-02T03:00:00.000+0100".

    `held` means that the job does not run because the cluster is a rehearsal: a practice cluster made from a backup.
    """
    schedule = service.spec.schedule
    next_run = (
        f"next at {humanize.timestamp(service.next_run_unix_ms)}" if service.next_run_unix_ms else "no next run yet"
    )
    if service.schedule_paused:
        next_run = f"paused until `fairway service resume {service.app}/{service.meta.name}`"
    elif service.transition.HasField("kept_generation"):
        # While a release is starting, the job runs this older revision, or does not run at all if the value is 0.
        next_run = "on its previous version" if service.transition.kept_generation else "held"
        next_run += " until the release has started"
    return f"{schedule.cron} ({schedule.time_zone or 'UTC'}), {HELD_BACK if held else next_run}"


def run_progress(
    service: objects_pb2.Service, tasks: Sequence[objects_pb2.Task], number: int = 0
) -> tuple[str, str, tuple[str, ...]]:
    """Returns the state, summary and failure reasons of the run from `find_run`.

    The state is "done", "going" (in progress) or "failed".
    """
    run = find_run(service, number)
    if run is None:
        if service.spec.HasField("schedule") and not number:
            return "done", format_schedule(service), ()
        # `skipped` means that a rollback restored this revision without running the job again.
        return ("done", "not run again", ()) if service.skipped and not number else ("going", "not begun yet", ())
    text = f"{run.succeeded}/{run.wanted} completed"
    if run.outcome == objects_pb2.JobRun.OUTCOME_SUCCEEDED:
        return "done", text, ()
    if run.finished_unix_ms:
        if service.spec.HasField("schedule") and not number:  # the job will run again, so the deploy has not failed
            return "done", f"{format_schedule(service)}; run {run.number} {format_outcome(run)}", ()
        return "failed", f"{text}, {format_outcome(run)}", (run.message,)
    running_count = sum(
        task.run == run.number and task.status.state == objects_pb2.TASK_STATE_RUNNING for task in tasks
    )
    if service.spec.HasField("schedule") and not number:
        return "done", f"{format_schedule(service)}; run {run.number} goes on", ()
    return "going", f"{text}, {running_count} running", ()
