"""Defines the fields that make a service replicated, global, stateful, or a job.

A `Field` maps a YAML key to a protobuf field and a value type (spec/table.py). `Part` reads a nested mapping. With
`restarts=False`, a change replaces no tasks. `at` is the key being checked, and collects its errors.
"""

from __future__ import annotations

from typing import Any

from proto import objects_pb2 as objects
from proto.rules.cron import CronError, UnknownZone, parse
from spec.kinds import Choice, Custom, Duration, Flag, Integer, Text, entries
from spec.problems import KeyPath
from spec.rollout import JOBS
from spec.table import Field, Part, Table

JOB_TRIES_MAX = 3  # default number of retries for a job's task
PARALLELISM_MAX = 10_000
KEEP_MAX = 100
MODES = {
    "replicated": objects.SERVICE_KIND_REPLICATED,
    "global": objects.SERVICE_KIND_GLOBAL,
    "replicated-job": objects.SERVICE_KIND_JOB,
    "global-job": objects.SERVICE_KIND_GLOBAL_JOB,
}
OVERLAPS = {
    "forbid": objects.Schedule.OVERLAP_FORBID,
    "allow": objects.Schedule.OVERLAP_ALLOW,
    "replace": objects.Schedule.OVERLAP_REPLACE,
}
_UNORDERED = Choice({"ordered": False, "unordered": True})


def _read_stateful(value: Any, spec: Any, at: KeyPath) -> None:
    """Reads `stateful`, which is a boolean or a mapping with `order` and `restart`."""
    if isinstance(value, dict):
        for key in value.keys() - {"order", "restart"}:
            at[key].refuse("is not supported by Fairway")
        spec.stateful.SetInParent()
        for key, target in (("order", "unordered"), ("restart", "unordered_restarts")):
            try:
                setattr(spec.stateful, target, _UNORDERED.parse(value.get(key) or "ordered"))
            except ValueError as error:
                at[key].refuse(str(error))
        if spec.stateful.unordered and value.get("restart") == "ordered":
            at["restart"].refuse("needs order: ordered")
    elif Flag().parse(value):
        spec.stateful.SetInParent()


class _Stateful(Custom):
    def changes(self, label: str, old: Any, new: Any) -> list[str]:
        return [f"{_format_stateful(old)} -> {_format_stateful(new)}"]


def _format_stateful(stateful: objects.Stateful | None) -> str:
    if stateful is None:
        return "not stateful"
    if stateful.unordered:
        return "stateful, unordered"
    return "stateful, unordered restarts" if stateful.unordered_restarts else "stateful"


def _check_stateful(context: Any, at: KeyPath) -> None:
    if context.spec.kind != objects.SERVICE_KIND_REPLICATED:
        at.refuse("is for replicated services")


def _check_is_job(context: Any, at: KeyPath) -> None:
    if context.spec.kind not in JOBS:
        at.refuse("is for jobs: set deploy.mode to replicated-job or global-job")


_JOB = Table(
    Field("parallelism", "parallelism", Integer(1, PARALLELISM_MAX), "Tasks that run at the same time"),
    Field("deadline", "deadline_ms", Duration(1), "Maximum time of a run", label="deadline"),
    Field("keep", "keep", Integer(1, KEEP_MAX), "Number of runs to list; 3 by default", label="runs kept"),
    hints={"retries": "use deploy.restart_policy.max_attempts", "completions": "use deploy.replicas"},
)
_SCHEDULE = Table(
    Field("cron", "cron", Text(), 'Cron expression; "0 3 * * *" is every day at 3:00'),
    Field("time_zone", "time_zone", Text(), "IANA time zone; UTC by default"),
    Field(
        "missed",
        "run_missed",
        Choice({"skip": False, "run_once": True}),
        "What to do about starts that were missed while the cluster had no leader",
    ),
    Field("overlap", "overlap", Choice(OVERLAPS), "What to do if the previous run is still active"),
)


class _Schedule(Part):
    def check(self, value: Any, at: KeyPath) -> None:
        if not value.cron:
            at.refuse("needs cron, like '0 3 * * *' for every day at 3:00")
            return
        try:
            if parse(value.cron, value.time_zone).next_after(0) is None:
                at["cron"].refuse(f"{value.cron!r} matches no date")
        except CronError as error:
            at["time_zone" if isinstance(error, UnknownZone) else "cron"].refuse(str(error))
        super().check(value, at)

    def changes(self, label: str, old: Any, new: Any) -> list[str]:
        return [f"{label} {_format_schedule(old)} -> {_format_schedule(new)}"]


def _format_schedule(schedule: Any) -> str:
    if schedule is None:
        return "none"
    missed = "run missed" if schedule.run_missed else "skip missed"
    overlap = next(word for word, value in OVERLAPS.items() if value == schedule.overlap)
    return f"'{schedule.cron}' ({schedule.time_zone or 'UTC'}, {missed}, overlap {overlap})"


class _Job(Part):
    def changes(self, label: str, old: Any, new: Any) -> list[str]:
        empty = objects.Job()
        return [f"job's {reason}" for reason in self.table.changes(old or empty, new or empty)]


KIND = (
    Field(
        "deploy.mode",
        "kind",
        Choice(MODES),
        "`replicated`, [`global`](scheduling.md#global-services), or [`replicated-job` and `global-job`](jobs.md)",
    ),
    Field(
        "x-fairway.stateful",
        "stateful",
        _Stateful(_read_stateful, schema={"type": ["boolean", "string", "object"]}),
        "[Stable names and separate volumes](stateful.md) for tasks",
        rule=_check_stateful,
    ),
    Field("x-fairway.job", "job", _Job(_JOB), "[Options of a job](jobs.md)", restarts=False, rule=_check_is_job),
    Field(
        "x-fairway.schedule",
        "schedule",
        _Schedule(_SCHEDULE),
        "[Schedule of a job](jobs.md#schedules)",
        restarts=False,
        rule=_check_is_job,
    ),
)


def settle_job(spec: Any, settings: Any, at: KeyPath) -> None:
    """Applies a job's restart defaults: failed tasks are retried JOB_TRIES_MAX times unless the file overrides it."""
    if spec.kind not in JOBS:
        return
    policy = entries(entries(settings.get("deploy"), at).get("restart_policy"), at)
    if spec.restart.condition == objects.RestartPolicy.CONDITION_ANY:
        problem = "would run successful jobs again"
        if policy.get("condition"):
            at["deploy"]["restart_policy"]["condition"].refuse(f"{problem}; use on-failure or none")
        elif settings.get("restart"):
            at["restart"].refuse(f'{problem}; use on-failure or "no"')
        spec.restart.condition = objects.RestartPolicy.CONDITION_ON_FAILURE
    if not spec.restart.max_attempts and "max_attempts" not in policy and not settings.get("restart"):
        spec.restart.max_attempts = JOB_TRIES_MAX
