"""The rules for tests: marks that match what a test does, two labs at a time, and no imports between test modules."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from lab.cluster import Lab
from tests import scheduling, tiers

TESTS = Path(__file__).parents[1]


def test_an_unmarked_test_cannot_start_containerd() -> None:
    with pytest.raises(pytest.fail.Exception, match=r"runs containerd, so it needs pytest\.mark\.root"):
        subprocess.run(["containerd", "--version"], check=False)


@pytest.mark.root
def test_the_root_mark_does_not_allow_a_lab() -> None:
    with pytest.raises(pytest.fail.Exception, match=r"uses a lab, so it needs pytest\.mark\.lab"):
        Lab(Mock(), Mock())


@pytest.mark.parametrize(
    ("text", "excluded"),
    [
        ("pytestmark = [pytest.mark.lab, pytest.mark.release]", True),
        ("pytestmark = pytest.mark.lab", False),
        ("@pytest.mark.release", False),
    ],
)
def test_only_modules_excluded_as_a_whole_are_not_imported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, text: str, excluded: bool
) -> None:
    monkeypatch.setattr(tiers, "EXCLUDED_MARKS", {"release"})
    (tmp_path / "module.py").write_text(f"import pytest\n\n{text}\n")
    assert tiers.module_excluded(tmp_path / "module.py") == excluded


def test_only_two_processes_get_labs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tiers, "EXCLUDED_MARKS", set())
    modules = {"plain": "", **{f"lab{number}": "pytestmark = pytest.mark.lab" for number in range(5)}}
    for name, text in modules.items():
        (tmp_path / name).write_text(text)
    options = SimpleNamespace(loadscopereorder=False)
    scheduler = scheduling.Scheduler(Mock(rootpath=tmp_path, option=options, getvalue=lambda _: ["4*popen"]))
    nodes = [Mock(shutting_down=False) for _ in range(4)]
    for node in nodes:
        scheduler.add_node(node)
        scheduler.add_node_collection(node, [f"{name}::test" for name in modules])
    scheduler.schedule()
    given = [list(scheduler.assigned_work[node]) for node in nodes]
    assert given == [["lab0", "lab2"], ["lab1", "lab3"], ["plain"], []]
    assert [node.shutdown.called for node in nodes] == [False, False, True, True]


def test_nothing_imports_a_test_module() -> None:
    """Shared builders belong in plain modules."""
    importing = re.compile(r"^ *(?:from|import) tests\b(?:[^(\n]*|.*\([^)]*)\b(?:test|trial)_.*", re.MULTILINE)
    found = {path.relative_to(TESTS): importing.findall(path.read_text()) for path in TESTS.rglob("*.py")}
    assert not {path: lines for path, lines in found.items() if lines}
