"""2,000 random commands and faults on volumes of all local drivers. FAIRWAY_SEED=N runs other ones."""

from __future__ import annotations

import os

import pytest

from tests.volumes.model.apart import run_apart

pytestmark = pytest.mark.root

FIRST_SEED = int(os.environ.get("FAIRWAY_SEED", "100"))
RUNS, STEPS = 8, 250


@pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + RUNS))
def test_acknowledged_files_survive(tmp_path, seed):
    run_apart(tmp_path, "random", seed, STEPS)


def test_a_power_cut_at_every_moment(tmp_path):
    run_apart(tmp_path, "every_moment")
