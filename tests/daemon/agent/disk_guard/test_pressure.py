"""Who is stopped when a file system fills, on a model that polls and measures as the guard does."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from pathlib import Path

import pytest

from daemon.agent.disk_guard import pressure
from daemon.agent.disk_guard.model import Amount, DiskUsage, Location, LocationInfo, Snapshot, Verdict
from daemon.agent.disk_guard.quota import GRACE_BYTES, QuotaEnforcer, to_report
from proto.disk_pb2 import DiskStop

MIB, GIB, TIB = 1 << 20, 1 << 30, 1 << 40
OUTSIDE = "outside"
Holds = Callable[[float], float]  # bytes, by the time


def volume(name: str) -> Location:
    return Location(DiskStop.PLACE_VOLUME, name)


def owned(*writers: str, began_empty: bool = False) -> LocationInfo:
    return LocationInfo(Path("/"), Path("/"), "red", writers, "data", began_empty)


def snapshot(at_s: float, size: int, held: Mapping[str, int], written: Mapping[str, int] | None = None) -> Snapshot:
    used = min(sum(held.values()), size)
    sizes = {volume(name): Amount(amount) for name, amount in held.items() if name != OUTSIDE}
    return Snapshot(at_s, DiskUsage(Amount(size), Amount(used), Amount(size - used)), sizes, written or {})


def play(size: int, seconds: float, holders: Mapping[str, Holds]) -> tuple[dict[str, Verdict], int]:
    """Each task has a volume of its name. Returns the tasks that were stopped, and the bytes that stay free."""
    stopped: dict[str, Verdict] = {}
    held: dict[str, int] = {}
    history: list[Snapshot] = []
    at_s = 0.0
    while at_s < seconds:
        held |= {name: int(holds(at_s)) for name, holds in holders.items() if name not in stopped}
        now = snapshot(at_s, size, held)
        if not history or pressure.has_moved(history[-1].usage, now.usage, pressure.step(history[-1].usage)):
            places = {volume(name): owned() if name in stopped else owned(name) for name in held}
            history = pressure.with_snapshot(history, now, places)
            stopped |= {each.task_id: each for each in pressure.culprits(history, places)}
        at_s += min(pressure.poll_s(now.usage), 10)
    return stopped, now.usage.free.bytes


def grows(per_s: float, start: float = 0, after_s: float = 1, up_to: float = float("inf")) -> Holds:
    return lambda at_s: min(start + per_s * max(at_s - after_s, 0), up_to)


def churns(start: float) -> Holds:
    """A database that adds and recycles segments of its log."""
    return lambda at_s: start + 16 * MIB * (int(at_s) % 3)


@pytest.mark.parametrize("size", [GIB, 20 * GIB, TIB])
@pytest.mark.parametrize("per_s", [MIB, 100 * MIB, GIB])
def test_a_writer_is_stopped_before_the_disk_is_full_and_a_large_database_is_not(size: int, per_s: int) -> None:
    start = max(0.5 * size - 1500 * per_s, 0)
    stopped, free = play(size, 5 + (size / 2 - start) / per_s, {"db": churns(0.5 * size), "fill": grows(per_s, start)})
    assert list(stopped) == ["fill"]
    assert min(size / 20, 256 * MIB) < free <= size / 5


@pytest.mark.parametrize("per_s, urgent", [(MIB, False), (100 * MIB, True)])
def test_only_a_slow_writer_gets_its_grace_period(per_s: int, urgent: bool) -> None:
    assert play(GIB, 200, {"a": grows(per_s, 800 * MIB)})[0]["a"].urgent is urgent


@pytest.mark.parametrize(
    "size, holders, culprits",
    [
        pytest.param(GIB, {"a": grows(300 * MIB), "b": grows(200 * MIB), "db": churns(0)}, "a b", id="two"),
        pytest.param(GIB, {"a": grows(500 * MIB), "b": grows(20 * MIB)}, "a b", id="a fast and a slow one"),
        pytest.param(GIB, {f"{n}": grows(50 * MIB) for n in range(8)}, "0 1 2 3 4 5 6 7", id="replicas"),
        pytest.param(TIB, {"a": grows(1e20, up_to=TIB - GIB), "db": churns(GIB)}, "a", id="fallocate"),
        pytest.param(GIB, {OUTSIDE: grows(0, 900 * MIB), "a": grows(20 * MIB)}, "a", id="on a disk that is low"),
        pytest.param(GIB, {OUTSIDE: grows(GIB), "db": churns(500 * MIB)}, "", id="fast from outside"),
        pytest.param(GIB, {OUTSIDE: grows(10 * MIB), "db": grows(MIB, 300 * MIB)}, "", id="slowly from outside"),
        pytest.param(TIB, {OUTSIDE: grows(1e20, after_s=60), "db": grows(GIB)}, "", id="outside, after real growth"),
        pytest.param(TIB, {"db": grows(20 * MIB, 0.97 * TIB)}, "", id="steady at 97%"),
        pytest.param(20 * GIB, {"db": churns(0.99 * 20 * GIB)}, "", id="writes much and does not grow"),
        pytest.param(GIB, {"a": grows(GIB, up_to=600 * MIB)}, "", id="a burst that fits"),
    ],
)
def test_who_is_stopped(size: int, holders: Mapping[str, Holds], culprits: str) -> None:
    assert sorted(play(size, 120, holders)[0]) == culprits.split()


def test_growth_that_leaves_days_of_room_stops_nothing() -> None:
    history = [snapshot(0, GIB, {"db": 800 * MIB}), snapshot(30 * 86_400, GIB, {"db": 960 * MIB})]
    assert not pressure.culprits(history, {volume("db"): owned("db")})


def test_a_task_is_not_blamed_for_what_a_restore_put_into_its_volume() -> None:
    history: list[Snapshot] = []
    for at_s, (held, writers) in enumerate([(0, ()), (990 * MIB, ()), (991 * MIB, ("db",))]):
        places = {volume("data"): owned(*writers)}
        history = pressure.with_snapshot(history, snapshot(at_s, GIB, {"data": held}), places)
    assert not pressure.culprits(history, places)


@pytest.mark.parametrize("began_empty", [False, True])
def test_a_place_that_is_full_when_first_measured_has_grown_only_if_it_began_empty(began_empty: bool) -> None:
    places = {volume("a"): owned("a", began_empty=began_empty)}
    history = pressure.with_snapshot([snapshot(0, GIB, {})], snapshot(1, GIB, {"a": GIB}), places)
    assert bool(pressure.culprits(history, places)) is began_empty


@pytest.mark.parametrize("written, culprits", [({"a": GIB, "b": MIB}, ["a"]), ({}, ["a", "b"])])
def test_of_the_tasks_that_share_a_volume_the_one_that_writes_is_stopped(
    written: dict[str, int], culprits: list[str]
) -> None:
    history = [snapshot(0, GIB, {"data": 0}), snapshot(1, GIB, {"data": GIB}, written)]
    assert [each.task_id for each in pressure.culprits(history, {volume("data"): owned("a", "b")})] == culprits


def test_frequent_measurements_do_not_push_out_the_past() -> None:
    history, places = [snapshot(0, GIB, {"a": 0})], {volume("a"): owned("a")}
    for number in range(1, 900):
        history = pressure.with_snapshot(history, snapshot(number, GIB, {"a": number * MIB}), places)
    assert len(history) <= pressure.SNAPSHOTS_MAX + 1 and history[0].at_s < 500


def test_over_its_quota_only_the_task_that_keeps_growing_is_stopped() -> None:
    judge, places = QuotaEnforcer(), {volume(name): owned(name) for name in ("large", "grows")}

    def stopped(grows_bytes: int, room: int) -> list[str]:
        sizes = {volume("large"): Amount(GIB), volume("grows"): Amount(grows_bytes)}
        return [each.task_id for each in judge.verdicts(sizes, places, {}, {"red": room})]

    assert not stopped(0, 3 * GIB) and not stopped(GIB, 3 * GIB)
    assert not stopped(2 * GIB + MIB, 3 * GIB), "only what is beyond the quota counts"
    assert not stopped(GIB, 3 * GIB)
    assert not stopped(GIB, GIB), "a quota that is lowered stops nothing"
    assert not stopped(GIB + GRACE_BYTES - 1, GIB)
    assert stopped(GIB + GRACE_BYTES, GIB) == ["grows"]


def test_small_changes_are_not_reported() -> None:
    reported = {"a": GIB, "b": GIB, "gone": GIB}
    used = {"a": GIB + MIB, "b": 2 * GIB, "small": 1000}
    assert to_report(used, reported) == {"a": GIB, "b": 2 * GIB}
