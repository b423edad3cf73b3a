"""Twelve stacks of real programs on Fairway, with one host and with three, against Docker's recorded results.

STACKS=php,redis chooses the stacks. RECORD=1 first plays them on Debian's docker.io, and stores its results.
`--log-cli-level=INFO` shows each step with its failed requests.
"""

from __future__ import annotations

import os

import pytest

from tests.docker_parity import engines
from tests.docker_parity.stacks.catalogue import STACKS, archives
from tests.docker_parity.stacks.play import play

NAMES = os.environ.get("STACKS", ",".join(STACKS)).split(",")
CHOSEN = [STACKS[name] for name in NAMES]

pytestmark = [pytest.mark.lab, pytest.mark.parametrize("name", NAMES)]


@pytest.fixture(scope="module")
def on_compose(tmp_path_factory):
    with engines.compose(tmp_path_factory.mktemp("compose"), archives(CHOSEN)) as engine:
        return play(engine, CHOSEN)


@pytest.fixture(scope="module", params=[1, 3], ids=["one_host", "three_hosts"])
def on_fairway(request, tmp_path_factory):
    with engines.fairway(tmp_path_factory.mktemp("fairway"), archives(CHOSEN), request.param) as engine:
        return play(engine, CHOSEN)


@pytest.mark.skipif(not os.environ.get("RECORD"), reason="RECORD=1 renews Docker's results")
def test_a_stack_runs_under_compose_and_is_recorded(on_compose, name):
    assert not on_compose[name].failure
    on_compose[name].record()


def test_a_stack_does_no_worse_than_under_compose(on_fairway, name):
    assert not (found := on_fairway[name].worse_than_recorded()), "\n".join(found)
