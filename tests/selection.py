"""A pytest plugin that selects the tests of a run by tier, feature and part, and says what it has left out."""

from __future__ import annotations

import functools
import re
from collections.abc import Generator, Sequence
from pathlib import Path

import pytest

from tests import release_parts, tiers
from tests.features import FEATURES, TESTS, features_of

# The default tier runs these whole, also on real parts. They may use only the programs that ./run installs for it.
DEFAULT_WHOLE = (
    "system/test_smoke.py",
    "simulated/contracts",
    # The ordinary cases on the kernel, Envoy, containerd and file systems.
    "net/conntrack/test_balancing.py",
    "net/firewall/test_own_ports.py",
    "net/netlink/test_hosts_together.py",
    "net/tasks",
    "net/test_one_host.py",
    "net/test_policy_on_hosts.py",
    "proxy/test_basic_auth.py",
    "proxy/test_forward_auth.py",
    "proxy/test_forwarded.py",
    "proxy/test_lone.py",
    "proxy/test_paths.py",
    "proxy/test_patterns.py",
    "proxy/test_route_keys.py",
    "proxy/test_tcp_routes.py",
    "runtime/exec",
    "runtime/inside",
    "runtime/oci/test_settings.py",
    "runtime/test_container_limits.py",
    "runtime/test_container_run.py",
    "storage",
    # Accounts and backups have few tests outside the simulation.
    "simulated/access/test_accounts.py",
    "simulated/access/test_daily_use.py",
    "simulated/access/test_rights.py",
    "simulated/audit/test_audit.py",
    "simulated/data_backups/test_retention.py",
    "simulated/data_backups/test_runs.py",
)
# It leaves these out, because they are long runs or need further programs.
NOT_DEFAULT = (
    "raft/test_port_fuzz.py",
    "raft/test_simulation.py",
    "simulated/data_backups/test_model.py",
    "simulated/data_backups/test_primary.py",
    "simulated/releases/test_model.py",
    "simulated/repair/test_every_file.py",
    "simulated/test_alert_delivery.py",
    "simulated/test_cut_off.py",
    "simulated/test_service_alerts.py",
    "storage/test_csi.py",
    "storage/test_tracking.py",
)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--feature", action="append", choices=list(FEATURES), help="only the tests of this feature")
    parser.addoption("--part", type=int, choices=release_parts.PARTS, help="with `./run test release`: only this part")


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("part") and tiers.TIER != "release":
        raise pytest.UsageError("only the release tier has parts: ./run test release --part N")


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
    """Selects before -k and -m do, so that they do not change the tier or the part of a test."""
    selected = select(items, tiers.named_files(config))
    if part := config.getoption("part"):
        selected = release_parts.of_part(selected, part)
    kept = set(selected)
    config.hook.pytest_deselected(items=[item for item in items if item not in kept])
    items[:] = selected
    return (yield)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    if not tiers.PRIVILEGED:
        terminalreporter.write_line(
            "Left out, because they need root: labs, and the tests on containerd, the kernel, Envoy and file systems."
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
    if tiers.TIER == "default" and not _may_be_default(module, marks):
        return False
    return _can_run(marks)


def _default_tier(items: Sequence[pytest.Item]) -> set[pytest.Item]:
    """Of a simulated module it takes the first test, which should be the ordinary case."""
    chosen = set()
    scenarios: dict[Path, pytest.Item] = {}
    for item in items:
        if not _may_be_default(item.path, tiers.marks(item)):
            continue
        if _is_in(item.path, ("simulated",)) and not _is_in(item.path, DEFAULT_WHOLE):
            scenarios.setdefault(item.path, item)
        else:
            chosen.add(item)
    return chosen.union(scenarios.values())


def _may_be_default(module: Path, marks: set[str]) -> bool:
    if _is_in(module, NOT_DEFAULT):
        return False
    return marks.isdisjoint(tiers.ROOT_MARKS) or _is_in(module, DEFAULT_WHOLE)


@functools.cache
def _is_in(module: Path, paths: tuple[str, ...]) -> bool:
    return any(module.is_relative_to(TESTS / path) for path in paths)


def _can_run(marks: set[str]) -> bool:
    return tiers.PRIVILEGED or marks.isdisjoint(tiers.ROOT_MARKS)
