"""`x-fairway.disruption_budget`, and what of it is refused, by line."""

from __future__ import annotations

import re

import pytest

from cli.commands.show import format_budget
from cli.compose.problems import ComposeRefused
from proto import objects_pb2
from tests.cli.compose.placing import parse

Budget = objects_pb2.DisruptionBudget


@pytest.mark.parametrize(
    ("text", "budget"),
    [
        ("max_unavailable: 1", Budget(unavailable_max=1)),
        ("max_unavailable: 0", Budget(unavailable_max=0)),
        ("max_unavailable: 25%", Budget(unavailable_max_millionths=250_000)),
        ("min_available: 2", Budget(available_min=2)),
        ('min_available: "12.5%"', Budget(available_min_millionths=125_000)),
    ],
)
def test_one_bound_is_a_number_or_a_share(text: str, budget: objects_pb2.DisruptionBudget) -> None:
    assert parse(f"x-fairway: {{disruption_budget: {{{text}}}}}").disruption_budget == budget


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("{}", "needs either max_unavailable or min_available"),
        ("{max_unavailable: 1, min_available: 1}", "needs either max_unavailable or min_available"),
        ("{max_unavailable: some}", "'some' is not a whole number"),
        ("{max_unavailable: -1}", "must be at least 0"),
        ("{min_available: 120%}", "'120%' is not a share"),
        ("{least: 1}", "needs either max_unavailable or min_available"),
    ],
)
def test_anything_else_is_refused(text: str, said: str) -> None:
    with pytest.raises(ComposeRefused, match=re.escape(said)):
        parse(f"x-fairway: {{disruption_budget: {text}}}")


def test_show_says_it_as_the_file_does() -> None:
    assert format_budget(Budget(unavailable_max=0)) == "max_unavailable 0"
    assert format_budget(Budget(available_min_millionths=125_000)) == "min_available 12.5%"
    assert format_budget(Budget()) == ""
