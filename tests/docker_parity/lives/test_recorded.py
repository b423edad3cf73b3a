"""A few lives on Fairway, against the results that trial_lives.py has recorded with Docker."""

from __future__ import annotations

import json

import pytest

from spec.pages import DOCS
from tests.docker_parity.lives import engines
from tests.docker_parity.lives.differences import RECORDED, table, unlisted
from tests.docker_parity.lives.play import play


@pytest.fixture(scope="module")
def fairway(tmp_path_factory):
    with engines.fairway(tmp_path_factory.mktemp("fairway"), 1) as engine:
        yield engine


@pytest.mark.lab
@pytest.mark.parametrize("seed", sorted(int(each.stem) for each in RECORDED.iterdir()))
def test_a_life_goes_no_worse_than_under_compose(fairway, seed):
    on_compose = list(map(json.loads, (RECORDED / f"{seed}.jsonl").read_text().splitlines()))
    assert not (found := list(unlisted(seed, on_compose, play(fairway, seed)))), "\n".join(found)


def test_the_manual_has_the_differences():
    assert table() in (DOCS / "reference/task-lifecycle.md").read_text()
