"""Seeded lives on Debian's docker.io, and on Fairway with one host and with three.

SEEDS=1..20 chooses the lives. RECORD=1 stores Docker's results for test_recorded.py.
"""

from __future__ import annotations

import functools
import json
import os

import pytest

from tests.docker_parity.lives import engines
from tests.docker_parity.lives.differences import RECORDED, unlisted
from tests.docker_parity.lives.play import play

pytestmark = pytest.mark.lab

FIRST, LAST = map(int, os.environ.get("SEEDS", "1..200").split(".."))


@pytest.fixture(scope="module")
def on_compose(tmp_path_factory):
    with engines.compose(tmp_path_factory.mktemp("compose")) as engine:
        yield functools.cache(functools.partial(play, engine))


@pytest.fixture(scope="module", params=[1, 3], ids=["one host", "three hosts"])
def fairway(request, tmp_path_factory):
    with engines.fairway(tmp_path_factory.mktemp("fairway"), request.param) as engine:
        yield engine


@pytest.mark.parametrize("seed", range(FIRST, LAST + 1))
def test_a_life_goes_no_worse_than_under_compose(on_compose, fairway, seed):
    if os.environ.get("RECORD"):
        (RECORDED / f"{seed}.jsonl").write_text("".join(f"{json.dumps(step)}\n" for step in on_compose(seed)))
    assert not (found := list(unlisted(seed, on_compose(seed), play(fairway, seed)))), "\n".join(found)
