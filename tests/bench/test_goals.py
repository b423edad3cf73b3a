"""The table of all goals and the manual's page: which rows they take, and that nothing unmeasured passes."""

from __future__ import annotations

from pathlib import Path
from xml.etree import ElementTree

from bench import goals, start
from bench.scale.measure import ScaleReport
from bench.table import Report, Row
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


def test_the_page_has_every_measured_row_and_marks_missed_goals(tmp_path: Path) -> None:
    rows = [
        Row("one write", "ms", [1.234, 1.5, 0.9], "etcd", [1.0], "etcd / fairway", 0.81, "at least 1.2", False),
        Row("a | b", "1/s", [66812.0], "other", [0.0], "", None, "at least 1", True),
        Row("a size that was left out", "s", [], "etcd", [], "", None),
        Row("one write", "ms", [1.234, 1.5, 0.9], "a peer that did not run", [], "", None),
    ]
    path = tmp_path / "measurements.md"
    goals.measure([goals.Part("raft", lambda: Report("raft", "Writes", rows, ["Two\nlines."]), ("etcd",))], path)
    assert path.read_text().partition("## raft\n")[2].splitlines() == [
        "",
        "Writes.",
        "",
        "| Work | Unit | Fairway | Compared with | Ratio | Goal |",
        "| --- | --- | --- | --- | --- | --- |",
        "| one write | ms | 1.23 (0.9 to 1.5) | etcd: 1 | etcd / fairway: 0.81 | at least 1.2: **missed** |",
        r"| a \| b | 1/s | 66,800 | other: 0 |  |  |",
        "",
        "- Two lines.",
    ]


def test_a_run_with_an_unmeasured_goal_keeps_the_earlier_page(tmp_path: Path) -> None:
    path = tmp_path / "measurements.md"
    path.write_text("earlier figures")
    report = goals.measure([starts(1.0), starts(1.0, "nobody")], path)
    assert path.read_text() == "earlier figures"
    assert "is unchanged" in report.text()


def test_a_resumed_run_repeats_only_the_incomplete_parts(tmp_path: Path) -> None:
    measured: list[str] = []

    def part(name: str, met: bool | None) -> goals.Part:
        def measure() -> Report:
            measured.append(name)
            return Report(name, "Times", [Row("time", "s", [len(measured)], "", [], "", None, "under 1", met)])

        return goals.Part(name, measure)

    def figures(second_met: bool | None, resume: bool) -> list[list[float]]:
        parts = goals.resumable([part("first", False), part("second", second_met)], tmp_path, resume)
        return [row.fairway for row in goals.measure(parts).rows]

    assert figures(None, resume=False) == [[1], [2]]
    assert figures(True, resume=True) == [[1], [3]]
    assert figures(True, resume=False) == [[4], [5]]


def test_the_page_has_one_picture_of_all_sizes(tmp_path: Path) -> None:
    def scale(name: str, size: int, memory_mb: float) -> goals.Part:
        report = ScaleReport("scale", "The leader", figures={size: {"memory": memory_mb}})
        report.check("memory", "MB", memory_mb, 400)
        return goals.Part(name, lambda: report)

    for folder in ("reference", "images"):
        (tmp_path / folder).mkdir()
    path = tmp_path / "reference/measurements.md"
    goals.measure([scale("scale", 250, 217), scale("scale-2000", 2000, 985)], path)
    assert {"## scale", "## scale-2000"} < set(path.read_text().splitlines())
    assert "](../images/scale.svg)" in path.read_text()
    assert {"250", "217", "2,000", "985"} < set(ElementTree.parse(tmp_path / "images/scale.svg").getroot().itertext())
