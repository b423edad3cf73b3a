"""The benchmark of consensus: its encoding of etcd's messages, its windows, its bars, and that both sides run."""

from __future__ import annotations

from pathlib import Path

import pytest

from bench import calm
from bench.raft import measure
from bench.raft.etcd_client import field, fields
from bench.raft.fairway_members import FairwayMembers
from bench.raft.load import Load, Measurement


def test_fields_come_back_as_they_were_encoded() -> None:
    long = bytes(range(256)) * 3
    assert fields(field(1, b"key") + field(2, long) + b"\x20\x96\x01") == {1: b"key", 2: long, 4: 150}


def test_a_window_counts_only_what_ends_in_it_after_warming_up(monkeypatch: pytest.MonkeyPatch) -> None:
    now = [100.0]
    monkeypatch.setattr("bench.raft.load.time.perf_counter", lambda: now[0])
    window = Measurement(10.0, operations_each=3)
    for moment in (101.0, 103.0, 105.0, 109.9, 110.5):
        now[0] = moment
        window.took(0.25)
    assert not window.goes_on()
    result = Load(**window.result())
    assert result.per_second == pytest.approx(3 * 3 / 8.0)
    assert result.p50_ms == result.p99_ms == 250.0


def test_a_window_lasts_until_an_operation_has_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    now = [100.0]
    monkeypatch.setattr("bench.raft.load.time.perf_counter", lambda: now[0])
    window = Measurement(10.0)
    now[0] = 122.0
    assert window.goes_on()
    window.took(22.0)
    assert not window.goes_on()
    assert Load(**window.result()).per_second == pytest.approx(1 / 20.0)


def test_rounds_that_others_disturbed_are_run_again_and_the_calmest_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    foreign = iter([0.0, 5.0, 5.0, 5.0, 5.0, 9.0, 9.0, 9.0])
    moments = iter(range(100))
    monkeypatch.setattr(calm, "_foreign_seconds", lambda _pids: next(foreign))
    monkeypatch.setattr("bench.calm.time.monotonic", lambda: float(next(moments)))
    names = iter("abcdefgh")
    kept, share = calm.calmest(2, list, lambda: next(names))
    assert sorted(kept) == ["b", "d"]
    assert share == 0.0


def test_a_bar_that_is_missed_or_not_measured_fails_the_report() -> None:
    better, worse = Load(2000.0, 1.0, 2.0), Load(1000.0, 2.0, 4.0)
    ours, etcd = measure.Results(), measure.Results()
    for key in measure.LOADS:
        ours.loads[key], etcd.loads[key] = [better], [worse]
    report = measure._report(ours, etcd, [worse], [worse], dict.fromkeys(measure.LOADS, 0.0))
    bars = {row.what: row.met for row in report.rows if row.bar}
    assert bars["write, one client, median"] is True
    assert bars["writes, 64 clients"] is True
    assert bars["leader killed to next write"] is None
    assert not report.bars_met()
    etcd.loads["write", 64] = [Load(9000.0, 1.0, 1.0)]
    report = measure._report(ours, etcd, [worse], [worse], dict.fromkeys(measure.LOADS, 0.0))
    assert {row.what: row.met for row in report.rows}["writes, 64 clients"] is False
    assert "MISSED" in report.text()


@pytest.mark.release
def test_three_members_write_read_and_survive_their_leader(tmp_path: Path) -> None:
    with FairwayMembers(tmp_path, election_ms_min=4000, election_ms_max=5000, leader_silence_ms_max=4500) as members:
        assert members.write(4, 0.5).per_second > 0
        assert members.read(4, 0.5).per_second > 0
        before, after = members.term_after_burning(5.5)
        assert before == after, "a busy main thread causes no election"
        assert members.failover_seconds() > 0
        members.fill(100)
        assert members.restart_seconds() > 0
