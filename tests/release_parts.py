"""Splits the release tier into parts that take about equally long. CI runs one of them for each commit."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence

import pytest

from tests.tiers import stated_s

PARTS = tuple(range(1, 9))  # .ci/run has their number too
# Estimates for the tests that state no duration.
LAB_TEST_S, OTHER_TEST_S = 15.0, 8.0
LAB_START_S = 20.0  # once for the tests that stay together


def split(seconds: Mapping[str, float]) -> dict[str, int]:
    """Assigns each name, longest first, to the part that is shortest so far. Pure."""
    totals, assigned = dict.fromkeys(PARTS, 0.0), {}
    for name in sorted(seconds, key=lambda name: (-seconds[name], name)):
        assigned[name] = part = min(PARTS, key=totals.__getitem__)
        totals[part] += seconds[name]
    return assigned


def of_part(items: Sequence[pytest.Item], part: int) -> list[pytest.Item]:
    groups = {item: _group(item) for item in items}
    starts = {groups[item]: LAB_START_S for item in items if item.get_closest_marker("lab")}
    seconds = defaultdict(float, starts)
    for item, group in groups.items():
        seconds[group] += _estimate_s(item)
    assigned = split(seconds)
    return [item for item in items if assigned[groups[item]] == part]


def _group(item: pytest.Item) -> str:
    """Tests that share a fixture of their module stay together, so that only one part pays for it."""
    module = item.nodeid.partition("::")[0]
    fixtures = (definitions[-1] for name, definitions in item._fixtureinfo.name2fixturedefs.items() if name[0] != "_")
    return module if any(fixture.scope == "module" for fixture in fixtures) else item.nodeid


def _estimate_s(item: pytest.Item) -> float:
    return stated_s(item) or (LAB_TEST_S if item.get_closest_marker("lab") else OTHER_TEST_S)
