"""No test puts an upper limit on real time: a busy machine breaks it. Use a mock clock, work.py or bench/."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest

CLOCK = r"time\.(monotonic|perf_counter|process_time|thread_time|time)(_ns)?\(\)"


def speed_assertions(source: str) -> list[int]:
    """Lines that assert `CLOCK - began < limit`, directly or through a variable. Deadlines have no such difference."""
    nodes = list(ast.walk(ast.parse(source)))

    def is_duration(node: ast.expr) -> bool:
        return isinstance(node, ast.BinOp) and bool(re.fullmatch(rf"{CLOCK} - \w+", ast.unparse(node)))

    names = {ast.unparse(each.targets[0]) for each in nodes if isinstance(each, ast.Assign) and is_duration(each.value)}
    return [
        compared.lineno
        for each in nodes
        if isinstance(each, ast.Assert)
        for compared in ast.walk(each.test)
        if isinstance(compared, ast.Compare)
        for left, operator in zip([compared.left, *compared.comparators], compared.ops, strict=False)
        if isinstance(operator, ast.Lt | ast.LtE) and (is_duration(left) or ast.unparse(left) in names)
    ]


@pytest.mark.parametrize(
    ("source", "lines"),
    [
        ("assert time.monotonic() - began < 2", [1]),
        ("took = time.thread_time() - began\nassert 0 < took <= 2", [2]),
        ("assert time.monotonic() - began > 2", []),
        ("assert time.monotonic() < deadline", []),
        ("assert trio.current_time() - began < 2", []),
    ],
)
def test_only_upper_limits_on_real_time_are_found(source: str, lines: list[int]) -> None:
    assert speed_assertions(source) == lines


def test_no_test_asserts_speed() -> None:
    sources = {path: path.read_text() for path in Path(__file__).parent.rglob("test_*.py")}
    timed = (path for path, source in sources.items() if re.search(CLOCK, source))
    assert not [f"{path}:{line}" for path in timed for line in speed_assertions(sources[path])]
