"""The table of all goals: which rows it takes, and that nothing unmeasured passes."""

from __future__ import annotations

from bench import goals, start
from bench.table import Report
from lab.layout import LabError


def starts(share: float, peer_name: str = start.RUNC) -> goals.Part:
    rates = {("fairway", start.BAR_AT): [share], ("runc", start.BAR_AT): [1.0]}
    return goals.Part("start", lambda: start._report(rates, {}), (peer_name,))


def test_only_bars_beside_the_named_peer_count() -> None:
    bar = start.SHARES_MIN["runc"]
    report = goals.measure([starts(bar), starts(bar - 0.01)])
    assert [(row.what, row.met) for row in report.rows] == [("start: 4 at a time", True), ("start: 4 at a time", False)]


def test_a_part_without_a_result_fails_the_bar_and_the_others_run() -> None:
    def broken() -> Report:
        raise LabError("no etcd")

    report = goals.measure([goals.Part("raft", broken), starts(1.0, "nobody"), starts(1.0)])
    assert [row.met for row in report.rows] == [None, None, True]
    assert not report.bars_met()
    assert "raft failed: no etcd" in report.text()


def test_a_part_that_misses_a_bar_keeps_its_notes() -> None:
    def noted(share: float) -> goals.Part:
        report = starts(share).measure()
        report.notes[:] = [f"at {share}"]
        return goals.Part("start", lambda: report, (start.RUNC,))

    assert goals.measure([noted(1.0), noted(0.1)]).notes[:-1] == ["start: at 0.1"]
