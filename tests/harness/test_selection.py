"""Which tests a tier or a feature runs, and how ./run reads their names."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path
from unittest.mock import Mock

import pytest

from tests import selection, tiers
from tests.features import FEATURES, TESTS, features_of, matches

MODULES = sorted(TESTS.rglob("test_*.py"))
SUITE = {  # name: module, and marks
    "plain": "spec/test_a.py",
    "kernel": "net/test_a.py root",
    "long-scenario": "simulated/test_a.py release",
    "scenario": "simulated/test_a.py",
    "variant": "simulated/test_a.py",
    "random": "raft/test_simulation.py",
    "fake": "simulated/contracts/test_a.py",
    "real": "simulated/contracts/test_a.py root",
    "smoke": "system/test_smoke.py lab",
    "lab": "system/test_a.py lab",
    "long-lab": "system/test_b.py lab release",
}


def selected(*named: Path) -> set[str]:
    items = []
    for name, line in SUITE.items():
        module, *marks = line.split()
        markers = Mock(return_value=[getattr(pytest.mark, mark) for mark in marks])
        items.append(Mock(nodeid=name, path=TESTS / module, iter_markers=markers))
    return {item.nodeid for item in selection.select(items, set(named))}


@pytest.fixture(autouse=True)
def _as_root(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tiers, "PRIVILEGED", True)


@pytest.mark.parametrize(
    ("tier", "names"),
    [
        ("default", "plain scenario fake real smoke"),
        ("rest", "kernel variant random lab"),
        ("release", "long-scenario long-lab"),
        ("full", "plain scenario fake real smoke kernel variant random lab"),
        ("feature", " ".join(SUITE)),
        ("all", " ".join(SUITE)),
    ],
)
def test_each_tier_has_its_tests(monkeypatch: pytest.MonkeyPatch, tier: str, names: str) -> None:
    monkeypatch.setattr(tiers, "TIER", tier)
    assert selected() == set(names.split())


def test_without_root_it_runs_the_others_and_says_so(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tiers, "TIER", "default")
    monkeypatch.setattr(tiers, "PRIVILEGED", False)
    assert selected() == {"plain", "scenario", "fake"}
    lines = []
    selection.pytest_terminal_summary(Mock(write_line=lines.append))
    assert lines[0].startswith("Left out, because they need root")


def test_a_named_file_runs_whole(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tiers, "TIER", "full")
    assert selected(TESTS / "system/test_b.py") - selected() == {"long-lab"}


def test_the_listed_paths_exist() -> None:
    assert [path for path in selection.DEFAULT_WHOLE + selection.NOT_DEFAULT if not (TESTS / path).exists()] == []


def test_every_module_belongs_to_a_feature() -> None:
    assert [module for module in MODULES if not features_of(module)] == [], "add a term to tests/features.py"


def test_every_term_finds_a_module() -> None:
    terms = {term for feature in FEATURES.values() for term in feature.terms.split()}
    assert {term for term in terms if not any(matches(term, module) for module in MODULES)} == set()


def test_every_feature_has_a_simulated_scenario_in_the_default_tier(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tiers, "TIER", "default")
    modules = filter(selection.may_have_selected_tests, (TESTS / "simulated").rglob("test_*.py"))
    assert {feature for module in modules for feature in features_of(module)} == FEATURES.keys()


@pytest.mark.parametrize(
    ("user_id", "arguments", "read"),
    [
        (0, "", "default true"),
        (1000, "-x", "default false -x"),
        (0, "quick -k tests_of", "default false -k tests_of"),
        (0, "volumes routes -x", "feature true --feature=volumes --feature=routes -x"),
        (0, "all volumes", "all true --feature=volumes"),
        (0, "-s tests/simulated", "full true -s tests/simulated"),
        (0, "--ignore tests/raft", "default true --ignore tests/raft"),
        (1000, "rest", "rest true"),
        (0, "volume", "there is no tier or feature 'volume'; './run test features' lists the features"),
    ],
)
def test_run_reads_tiers_features_and_paths(user_id: int, arguments: str, read: str) -> None:
    script = f"""
        source <(sed -n '/^read_test_arguments/,/^}}/p' run)
        id() {{ echo {user_id}; }}
        fail() {{ echo "$*"; exit; }}
        read_test_arguments {arguments}
        echo $tier $privileged "${{pytest_arguments[@]}}"
    """
    environment = os.environ | {"root": ".", "privileged": "true"}
    assert subprocess.check_output(["bash", "-c", script], cwd=TESTS.parent, env=environment, text=True).strip() == read
