"""What the recipe for PostgreSQL restores, from archives with failovers, earlier restores and gaps."""

from __future__ import annotations

import json
import runpy
import time
from pathlib import Path
from typing import Any

import pytest

ARCHIVE = runpy.run_path(str(Path(__file__).parents[2] / "examples/postgres-ha/scripts/archive.py"))
FAILOVER, RESTORE = "no recovery target specified", "before 1970-01-01 00:00:25+00"


def archive(backups: list[tuple[int, int]], log: dict[int, range], forks: dict[int, tuple[int, int, str]]) -> Any:
    """`backups` has timelines and segments; `forks` the parent, the segment and the reason for each later timeline.
    Segments are archived in the order of `log`, one every ten seconds."""
    order = [(timeline, number) for timeline, numbers in log.items() for number in numbers]
    times = {key: 10 * (index + 1) for index, key in enumerate(order)}
    names = {key: f"{key[0]:08X}{key[1]:016X}" for key in order}
    files = {f"{name[:16]}/{name}-0a.zst": {"time": times[key]} for key, name in names.items()}
    files |= {f"{number:08X}.history": {"time": times[number, log[number][0]] - 9} for number in forks}
    made = [
        {"label": f"b{key}", "type": "full", "timestamp": {"stop": times[key]}, "archive": {"stop": names[key]}}
        for key in backups
    ]

    def history(timeline: int) -> str:
        if timeline not in forks:
            return ""
        parent, segment, why = forks[timeline]
        return f"{history(parent)}{parent}\t0/{segment << 24 | 160:X}\t{why}\n\n"

    def pgbackrest(command: str, *words: str) -> str:
        if command == "repo-get":
            return history(int(Path(words[-1]).stem, 16))
        info = [{"status": {"code": 0}, "backup": made, "archive": [{"id": "17-1"}]}]
        return json.dumps(files if command == "repo-ls" else info)

    ARCHIVE["Archive"].__init__.__globals__["pgbackrest"] = pgbackrest
    return ARCHIVE["Archive"]("shop")


FAILED_OVER = [(1, 1)], {1: range(1, 4), 2: range(4, 7)}, {2: (1, 4, FAILOVER)}
RESTORED = [(1, 1), (2, 4)], {1: range(1, 6), 2: range(3, 6)}, {2: (1, 3, RESTORE)}
BEHIND = [(1, 1)], {1: range(1, 5), 2: range(4, 7)}, {2: (1, 4, FAILOVER)}  # the successor lacked part of segment 4
GAP = [(1, 1)], {1: range(1, 3), 2: range(5, 8)}, {2: (1, 5, FAILOVER)}


@pytest.mark.parametrize(
    ("state", "until_s", "expected"),
    [
        (FAILED_OVER, None, ("b(1, 1)", 2)),
        (FAILED_OVER, 29, ("b(1, 1)", 2)),  # the commit that ends the replay may follow the failover
        (FAILED_OVER, 5, "The oldest backup is of"),
        (FAILED_OVER, 61, "The archive ends at 1970-01-01 00:01:00"),
        (FAILED_OVER, 60.4, ("b(1, 1)", 2)),
        (BEHIND, 39, ("b(1, 1)", 1)),
        (BEHIND, 55, ("b(1, 1)", 2)),
        (RESTORED, 45, ("b(1, 1)", 1)),
        (RESTORED, 55, ("b(1, 1)", 2)),
        (RESTORED, None, ("b(2, 4)", 2)),
        (GAP, None, "a gap after 1970-01-01 00:00:20"),
        (GAP, 45, "a gap after"),
        (GAP, 15, ("b(1, 1)", 2)),
        (([(1, 1), (2, 6)], *GAP[1:]), None, ("b(2, 6)", 2)),
        ((*GAP[:2], {}), None, "a gap after"),  # the history is missing too
    ],
)
def test_what_a_restore_replays(state: Any, until_s: float | None, expected: Any) -> None:
    if isinstance(expected, str):
        with pytest.raises(ARCHIVE["Refused"], match=expected):
            archive(*state).plan_restore(until_s)
    else:
        backup, timeline = archive(*state).plan_restore(until_s)
        assert (backup.label, timeline) == expected


@pytest.mark.parametrize(("days", "timeline", "due"), [(0, 1, ""), (0, 2, "diff"), (2, 1, "diff"), (8, 2, "full")])
def test_a_backup_is_due_by_age_and_after_a_promotion(
    monkeypatch: pytest.MonkeyPatch, days: int, timeline: int, due: str
) -> None:
    monkeypatch.setattr(time, "time", lambda: 100 + days * 86_400)
    assert archive(*FAILED_OVER).due_backup(timeline) == due
