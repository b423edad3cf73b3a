"""Windows, and the runs that they start."""

from __future__ import annotations

from datetime import datetime
from typing import Any

import pytest

from daemon.operations.maintenance import steps
from daemon.operations.maintenance.schedules import plan_window, remove_schedule, set_schedule
from proto.maintenance_pb2 import Maintenance, MaintenanceSchedule
from spec.maintenance.runs import schedule_problems
from spec.maintenance.windows import Calendar
from tests.daemon.operations.maintenance.model import Maintained


def unix_ms(text: str) -> int:
    return int(datetime.fromisoformat(f"{text}+00:00").timestamp()) * 1000


@pytest.mark.parametrize(
    ("window", "now", "start", "minutes"),
    [
        ("second Tuesday 02:00-05:00", "2027-01-01 00:00", "Tue 2027-01-12 02:00 CET", 180),
        ("2nd tue 2:00 \N{EN DASH} 5:00", "2027-01-12 04:00", "Tue 2027-02-09 02:00 CET", 180),
        ("last Friday 22:00-01:00", "2027-01-29 23:30", "Fri 2027-01-29 22:00 CET", 180),
        ("Sat-Mon 00:00-24:00", "2027-01-04 12:00", "Mon 2027-01-04 00:00 CET", 1440),
        ("every Monday, Thursday 03:00-04:00", "2027-01-05 12:00", "Thu 2027-01-07 03:00 CET", 60),
        ("Sundays 01:00-04:00", "2027-03-27 12:00", "Sun 2027-03-28 01:00 CET", 120),  # the clock skips an hour
        ("Sunday 02:00-03:00", "2027-03-27 12:00", "Sun 2027-03-28 03:00 CEST", 60),
        ("Sunday 02:00-03:00", "2027-10-30 12:00", "Sun 2027-10-31 02:00 CEST", 120),  # and repeats one
        ("daily 23:00-01:00", "2027-12-23 12:00", "Mon 2027-12-27 23:00 CET", 120),  # it would end in the blackout
    ],
)
def test_the_next_window(window: str, now: str, start: str, minutes: int) -> None:
    calendar = Calendar([window], "Europe/Berlin", ["2027-12-24..2027-12-26"])
    begin, end = calendar.next_window(unix_ms(now))
    assert (calendar.text(begin), (end - begin) // 60_000) == (start, minutes)


def nightly(**fields: Any) -> MaintenanceSchedule:
    usual = {"meta": {"id": "s", "name": "nightly"}, "windows": ["02:00-03:00"], "spec": {"reboot": True}}
    return MaintenanceSchedule(**usual | fields)


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({"windows": []}, "window: is missing"),
        ({"windows": ["0 2 * * *"]}, "is not a window like"),
        ({"windows": ["Tusday 02:00-03:00"]}, "is not a day of the week"),
        ({"windows": ["25:00-26:00"]}, "two different times"),
        ({"time_zone": "Berlin"}, "is not a time zone"),
        ({"blackouts": ["24.12.2027"]}, "is not a date"),
        ({"spec": {}}, "say what to do"),
        ({"spec": {"reboot": True, "no_drain": True}}, "leave out --no-drain"),
        ({"spec": {"patch": True, "no_drain": True}}, "leave out --no-drain"),
        ({"spec": {"patch": True, "command": "true"}}, "--patch runs no --command"),
        ({"spec": {"reboot": True, "hosts": [""]}}, "--hosts is empty"),
        ({"spec": {"reboot": True, "hosts": ["zone="]}}, "is not a list of hosts"),
        ({"spec": {"script_name": "patch.sh"}}, "the script is empty"),
    ],
)
def test_what_is_refused(fields: dict[str, Any], words: str) -> None:
    (problem,) = schedule_problems(nightly(**fields))
    assert words in problem


def scheduled(**fields: Any) -> Maintained:
    model = Maintained()
    model.now_unix_ms = unix_ms("2027-01-01 02:30")  # this window has opened already, and does not count
    model.change(lambda draft: set_schedule(draft, nightly(**fields)))
    return model


def look(model: Maintained, now: str) -> str:
    model.now_unix_ms = unix_ms(now)
    model.change(lambda draft: plan_window(draft, lambda *_: None))
    return model.store.get(MaintenanceSchedule, "s").last_result.partition("UTC: ")[2]


def test_a_window_starts_one_run_and_the_next_window_continues_it() -> None:
    model = scheduled()
    assert look(model, "2027-01-01 02:31") == ""
    assert look(model, "2027-01-02 02:00") == look(model, "2027-01-02 02:59:57") == "started run-1"
    for _ in range(50):
        model.tick()
    assert (model.run.message, len(model.ran), model.cordoned()) == ("waits for the next window", 1, [])
    assert look(model, "2027-01-03 02:00") == "continued run-1"
    assert model.finish().message == "3 done"
    assert look(model, "2027-01-04 02:00") == "started run-2"
    model.steer("pause")
    assert look(model, "2027-01-05 02:00") == "missed, run-2 is paused"


@pytest.mark.parametrize(
    ("fields", "result"),
    [
        ({}, "missed, the cluster had no leader"),
        ({"on_missed": "ON_MISSED_RUN"}, "started run-1"),
        ({"on_missed": "ON_MISSED_RUN", "blackouts": ["2027-01-09"]}, "missed, the cluster had no leader"),
        ({"on_missed": "ON_MISSED_RUN", "spec": {"reboot_if_needed": True}}, "no host needed it"),
    ],
)
def test_missed_windows(fields: dict[str, Any], result: str) -> None:
    model = scheduled(**fields)
    assert look(model, "2027-01-09 12:00") == result
    assert model.store.get(MaintenanceSchedule, "s").next_start_unix_ms == unix_ms("2027-01-10 02:00")


def test_the_run_of_a_removed_schedule_finishes_its_host_and_ends() -> None:
    model = scheduled()
    look(model, "2027-01-02 02:00")
    model.reach(steps.REBOOT)
    model.change(lambda draft: remove_schedule(draft, "nightly"))
    assert (model.finish().state, model.run.message) == (Maintenance.STATE_DONE, "1 done, 2 skipped")


def test_windows_come_again_after_a_clock_that_was_years_ahead_is_corrected() -> None:
    model = scheduled()
    assert look(model, "2029-01-01 12:00") == "missed, the cluster had no leader"
    look(model, "2027-01-01 12:00")
    assert look(model, "2027-01-02 02:00").startswith("started")
