"""Plans maintenance schedules: each window starts a run, or continues the previous window's unfinished run. Pure.

A window is a recurring period in which the schedule may take hosts out of service.
"""

from __future__ import annotations

from collections.abc import Callable

from daemon.node.errors import Kind, Refused
from daemon.operations.maintenance.runs import chosen_nodes, create_run, end_host, open_runs
from daemon.operations.maintenance.sequence import spec_for_cluster
from daemon.state.draft import Draft
from daemon.state.rehearsal import is_rehearsal
from proto import maintenance_pb2 as maintenance
from proto.maintenance_pb2 import Maintenance, MaintenanceHost, MaintenanceSchedule
from proto.objects_pb2 import Node
from proto.rules.cron import CHANGE_MAX
from raft.store import Store
from spec.maintenance.runs import hosts_in, step_of
from spec.maintenance.windows import Calendar
from spec.rehearsal import HELD_BACK

SCHEDULES_MAX = 50

CopyScript = Callable[[MaintenanceSchedule, Maintenance], None]  # re-encrypts the schedule's script for the run


def set_schedule(draft: Draft, schedule: MaintenanceSchedule) -> None:
    """Adds the schedule, replacing any with the same name. Raises Refused."""
    table = draft.store.table(MaintenanceSchedule)
    if table.unique("name", schedule.meta.name) is not None:
        remove_schedule(draft, schedule.meta.name)
    elif len(table) >= SCHEDULES_MAX:
        raise Refused(f"there are {SCHEDULES_MAX} schedules already", Kind.EXHAUSTED)
    chosen_nodes(draft.store, schedule.spec)  # refuses a mistyped host name now rather than when the window opens
    # A window that is already open is skipped, so that setting a schedule never reboots a host at once.
    start, end = _coming_window(schedule, draft.now_unix_ms)
    if not end:
        raise Refused("the blackout dates leave no window")
    schedule.next_start_unix_ms = start
    schedule.next_end_unix_ms = end
    schedule.last_result = ""
    schedule.missed_count = 0
    draft.create(schedule)


def _coming_window(schedule: MaintenanceSchedule, now_unix_ms: int) -> tuple[int, int]:
    calendar = _calendar(schedule)
    start, end = calendar.next_window(now_unix_ms)
    while end and start <= now_unix_ms:
        start, end = calendar.next_window(end)
    return start, end


def remove_schedule(draft: Draft, name: str) -> None:
    """Removes the schedule; its open run starts no further host. Raises Refused (NOT_FOUND)."""
    schedule = draft.store.table(MaintenanceSchedule).unique("name", name)
    if schedule is None:
        raise Refused(f"there is no schedule {name!r}; `fairway maintenance schedule ls` lists them", Kind.NOT_FOUND)
    draft.delete(schedule)
    if (stored_run := _open_run(draft.store, schedule)) is not None:
        run = draft.edit(stored_run)
        run.window_end_unix_ms = 0  # no further window will open, so let an operator retry a failed host at any time
        for host in hosts_in(run, MaintenanceHost.STATE_WAITING, MaintenanceHost.STATE_RUNNING):
            if host.state == MaintenanceHost.STATE_WAITING or step_of(host) == maintenance.MAINTENANCE_STEP_PREFLIGHT:
                end_host(draft, run, host, MaintenanceHost.STATE_SKIPPED, "its schedule was changed or removed")


def next_schedule(store: Store) -> MaintenanceSchedule | None:
    """Returns the schedule whose window opens first."""
    upcoming = (schedule for schedule in store.table(MaintenanceSchedule) if schedule.next_end_unix_ms)
    return min(upcoming, key=lambda schedule: schedule.next_start_unix_ms, default=None)


def plan_window(draft: Draft, copy_script: CopyScript) -> None:
    """Acts on one window that has opened, if there is one."""
    stored_schedule = next_schedule(draft.store)
    now = draft.now_unix_ms
    for existing in draft.store.table(MaintenanceSchedule):
        if existing.meta.updated_unix_ms > now + CHANGE_MAX.total_seconds() * 1000:  # the clock was far ahead
            corrected = draft.edit(existing)
            corrected.meta.updated_unix_ms = now
            corrected.next_start_unix_ms, corrected.next_end_unix_ms = _coming_window(existing, now)
    if stored_schedule is None or stored_schedule.next_start_unix_ms > now:
        return
    schedule = draft.edit(stored_schedule)
    calendar = _calendar(stored_schedule)
    start = schedule.next_start_unix_ms
    end = schedule.next_end_unix_ms
    if end <= now and schedule.on_missed == maintenance.ON_MISSED_RUN:
        late_end = now + end - start
        end = end if calendar.blacked_out(now, late_end) else late_end
    try:
        if end <= now:
            raise Refused("the cluster had no leader")
        result = _open_window(draft, schedule, end, copy_script)
    except Refused as refused:
        result = f"missed, {refused.message}"
        schedule.missed_count += 1
    start_next, end_next = calendar.next_window(max(now, end))
    while end > now and end_next and start_next < end:  # windows that overlap start one run
        start_next, end_next = calendar.next_window(end_next)
    schedule.next_start_unix_ms = start_next
    schedule.next_end_unix_ms = end_next
    schedule.last_result = f"{calendar.text(start)}: {result}"


def _open_window(draft: Draft, schedule: MaintenanceSchedule, end_unix_ms: int, copy_script: CopyScript) -> str:
    """Starts or continues the schedule's run, and returns a message that says what was done. Raises Refused."""
    if is_rehearsal(draft.store):  # a practice cluster that was restored from a backup runs no schedules
        return HELD_BACK
    if (run := _open_run(draft.store, schedule)) is not None:
        draft.edit(run).window_end_unix_ms = end_unix_ms
        if run.state == Maintenance.STATE_PAUSED:
            raise Refused(f"{run.meta.name} is paused")
        return f"continued {run.meta.name}"
    nodes = chosen_nodes(draft.store, schedule.spec)
    if not nodes:
        return "no host needed it"
    run_fields = Maintenance(schedule_id=schedule.meta.id, window_end_unix_ms=end_unix_ms)
    run_fields.meta.id = draft.new_id()
    copy_script(schedule, run_fields)  # done first, so that no run starts without its script
    spec = spec_for_cluster(schedule.spec, len(draft.store.table(Node)))
    run = create_run(draft, run_fields.meta.id, spec, nodes, f"schedule {schedule.meta.name}")
    run.MergeFrom(run_fields)
    return f"started {run.meta.name}"


def _open_run(store: Store, schedule: MaintenanceSchedule) -> Maintenance | None:
    return next((run for run in open_runs(store) if run.schedule_id == schedule.meta.id), None)


def _calendar(schedule: MaintenanceSchedule) -> Calendar:
    try:
        return Calendar(schedule.windows, schedule.time_zone, schedule.blackouts)
    except ValueError as error:
        raise Refused(f"schedule {schedule.meta.name}: {error}") from error
