"""A few lives on Fairway, against the results that trial_lives.py has recorded with Docker."""

from __future__ import annotations

import pytest

from spec.pages import DOCS
from tests.docker_parity import engines
from tests.docker_parity.lives.differences import RECORDED, recorded, table, unlisted
from tests.docker_parity.lives.play import play, probe_image


@pytest.mark.lab
def test_lives_go_no_worse_than_under_compose(tmp_path):
    with engines.fairway(tmp_path, [probe_image(tmp_path)], 1) as engine:
        lives = play(engine, [int(each.stem) for each in RECORDED.iterdir()])
    found = [line for seed, life in lives.items() for line in unlisted(seed, recorded(seed), life)]
    assert not found, "\n".join(found)


def test_the_manual_has_the_differences():
    assert table() in (DOCS / "reference/task-lifecycle.md").read_text()
