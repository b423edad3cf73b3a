"""A pytest plugin that selects the tests of a run by tier, feature and quarter, and says what it has left out."""

from __future__ import annotations

import re
from collections.abc import Generator, Sequence
from pathlib import Path

import pytest

from tests import quarters, tiers
from tests.features import FEATURES, TESTS, features_of

SIMULATED = TESTS / "simulated"
# The default tier runs these whole, also on real parts. They may use only the `default_test_programs` of ./run.
DEFAULT_ON_REAL_PARTS = ("simulated/contracts", "system/test_smoke.py")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--feature", action="append", choices=list(FEATURES), help="only the tests of this feature")
    parser.addoption("--quarter", type=int, choices=quarters.QUARTERS, help="with `./run test release`: only this part")


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("quarter") and tiers.TIER != "release":
        raise pytest.UsageError("only the release tier has quarters: ./run test release --quarter N")


def pytest_report_header() -> str:
    return f"tier: {tiers.TIER}"


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Saves importing modules, and the conftest.py of their folder, whose libraries may not be installed."""
    if not collection_path.is_relative_to(TESTS):
        return None
    wanted = config.getoption("feature")
    modules = collection_path.rglob("test_*.py") if collection_path.is_dir() else [collection_path]
    for module in modules:
        if not module.match("test_*.py") or (wanted and features_of(module).isdisjoint(wanted)):
            continue
        if may_have_selected_tests(module):
            return None
    return True  # pytest does not ask about paths that are named on the command line


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> Generator[None, None, None]:
    """Selects before -k and -m do, so that they do not change the tier or the quarter of a test."""
    selected = select(items, tiers.named_files(config))
    if quarter := config.getoption("quarter"):
        selected = quarters.of_quarter(selected, quarter)
    kept = set(selected)
    config.hook.pytest_deselected(items=[item for item in items if item not in kept])
    items[:] = selected
    return (yield)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    if not tiers.PRIVILEGED:
        terminalreporter.write_line(
            "Left out, because they need root: labs, and the tests on containerd, the kernel and file systems."
        )
    if tiers.TIER == "default":
        terminalreporter.write_line(
            "For all tests of a feature, use ./run test FEATURE; ./run test features lists them."
        )


def select(items: Sequence[pytest.Item], named: set[Path]) -> list[pytest.Item]:
    """Returns the tests of the tier. In the tier `full`, a file that is named runs whole."""
    release = {item for item in items if "release" in tiers.marks(item)}
    full = [item for item in items if item not in release]
    default = _default_tier(full)
    in_tier = {
        "default": default,
        "rest": set(full) - default,
        "full": {*full, *(item for item in release if item.path in named)},
        "release": release,
    }.get(tiers.TIER, set(items))
    return [item for item in items if item in in_tier and _can_run(tiers.marks(item))]


def may_have_selected_tests(module: Path) -> bool:
    """Judges by the module's text, without importing it."""
    text = module.read_text()
    line = re.search(r"^pytestmark = .*", text, re.MULTILINE)
    marks = set(re.findall(r"pytest\.mark\.(\w+)", line[0] if line else ""))
    if "release" in marks and tiers.TIER in ("default", "rest", "full"):
        return False
    if tiers.TIER == "default" and marks & tiers.ROOT_MARKS and not _default_runs_whole(module):
        return False
    return _can_run(marks)


def _default_tier(items: Sequence[pytest.Item]) -> set[pytest.Item]:
    """Of a simulated module it takes the first test, which should be the ordinary case."""
    chosen = set()
    scenarios: dict[Path, pytest.Item] = {}
    whole = set(filter(_default_runs_whole, {item.path for item in items}))
    for item in items:
        if item.path in whole:
            chosen.add(item)
        elif tiers.marks(item) & tiers.ROOT_MARKS:
            continue
        elif item.path.is_relative_to(SIMULATED):
            scenarios.setdefault(item.path, item)
        else:
            chosen.add(item)
    return chosen.union(scenarios.values())


def _default_runs_whole(module: Path) -> bool:
    return any(module.is_relative_to(TESTS / path) for path in DEFAULT_ON_REAL_PARTS)


def _can_run(marks: set[str]) -> bool:
    return tiers.PRIVILEGED or marks.isdisjoint(tiers.ROOT_MARKS)
