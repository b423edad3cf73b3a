"""The rules for tests: marks that match what a test does, two labs at a time, and no imports between test modules."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from lab.cluster import Lab
from tests import release_parts, scheduling, selection, tiers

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
    monkeypatch.setattr(tiers, "TIER", "full")
    monkeypatch.setattr(tiers, "PRIVILEGED", True)
    (tmp_path / "module.py").write_text(f"import pytest\n\n{text}\n")
    assert selection.may_have_selected_tests(tmp_path / "module.py") != excluded


def test_only_two_processes_get_labs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tiers, "PRIVILEGED", True)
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


def test_a_simulated_trial_is_spread_over_the_processes(tmp_path: Path) -> None:
    module = tmp_path / "tests/simulated/backups/trial_model.py"
    module.parent.mkdir(parents=True)
    module.touch()
    options = SimpleNamespace(loadscopereorder=False)
    scheduler = scheduling.Scheduler(Mock(rootpath=tmp_path, option=options, getvalue=lambda _: ["3*popen"]))
    nodes = [Mock(shutting_down=False) for _ in range(3)]
    for node in nodes:
        scheduler.add_node(node)
        scheduler.add_node_collection(node, [f"{module.relative_to(tmp_path)}::test[{seed}]" for seed in range(6)])
    scheduler.schedule()
    assert [len(scheduler.assigned_work[node]) for node in nodes] == [2, 2, 2]


def fake_test(name: str, *marks: pytest.MarkDecorator, fixture_scope: str = "function") -> Mock:
    item = Mock(nodeid=name, path=name.partition("::")[0], fixturenames=[])
    item.iter_markers = lambda name=None: (each.mark for each in marks if name in (None, each.name))
    item.get_closest_marker = lambda name: next(item.iter_markers(name), None)
    item._fixtureinfo.name2fixturedefs = {"fixture": [SimpleNamespace(scope=fixture_scope)]}
    return item


def test_each_test_is_in_one_part_and_the_parts_are_even() -> None:
    long = fake_test(
        "long::test", pytest.mark.release(seconds=4 * (release_parts.LAB_START_S + release_parts.LAB_TEST_S))
    )
    together = [fake_test(f"shared::{number}", pytest.mark.lab, fixture_scope="module") for number in range(8)]
    single = [fake_test(f"labs::{number}", pytest.mark.lab) for number in range(24)]
    parts = [release_parts.of_part([*single, *together, long], part) for part in release_parts.PARTS]
    assert parts[:2] == [[long], together]
    assert [len(each) for each in parts[2:]] == [4] * 6 and set().union(*parts[2:]) == set(single)


def test_the_longest_module_begins_first() -> None:
    seconds = {"a::1": 0, "b::1": 100, "c::1": 0, "c::2": 200, "d::1": 0}
    items = [fake_test(name, pytest.mark.release(seconds=each)) for name, each in seconds.items()]
    scheduling.put_in_order(items)
    assert [item.nodeid for item in items] == ["c::1", "c::2", "b::1", "a::1", "d::1"]


def test_nothing_imports_a_test_module() -> None:
    """Shared builders belong in plain modules."""
    importing = re.compile(r"^ *(?:from|import) tests\b(?:[^(\n]*|.*\([^)]*)\b(?:test|trial)_.*", re.MULTILINE)
    found = {path.relative_to(TESTS): importing.findall(path.read_text()) for path in TESTS.rglob("*.py")}
    assert not {path: lines for path, lines in found.items() if lines}
