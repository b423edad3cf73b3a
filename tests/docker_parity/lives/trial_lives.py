"""Seeded lives on Debian's docker.io, and on Fairway with one host and with three.

SEEDS=1..20 chooses the lives. RECORD=1 stores Docker's results for test_recorded.py; stored ones are not played again.
"""

from __future__ import annotations

import functools
import json
import os
import sys

import pytest

from tests.docker_parity import engines
from tests.docker_parity.lives.differences import RECORDED, recorded, unlisted
from tests.docker_parity.lives.play import WHILE_DOWN, play, probe_image

pytestmark = pytest.mark.lab

FIRST, LAST = map(int, os.environ.get("SEEDS", "1..200").split(".."))
BATCH_LIVES = 20  # Docker has addresses for 30 networks
BATCHES = [range(first, min(first + BATCH_LIVES, LAST + 1)) for first in range(FIRST, LAST + 1, BATCH_LIVES)]


@functools.cache
def on_compose(seeds, parent):
    if all((RECORDED / f"{seed}.jsonl").exists() for seed in seeds):
        return {seed: recorded(seed) for seed in seeds}
    (folder := parent / f"compose-{seeds[0]}").mkdir()
    with engines.compose(folder, [probe_image(folder)]) as engine:
        lives = play(engine, seeds)
    for seed, life in lives.items():
        assert life.error is None, f"life {seed}: {life.error}"
        if os.environ.get("RECORD"):
            (RECORDED / f"{seed}.jsonl").write_text("".join(f"{json.dumps(step)}\n" for step in life.facts))
    return {seed: life.facts for seed, life in lives.items()}


def failed_requests(lives):
    facts = (each for life in lives for step in life for each in step.values())
    return -sum(each.get(WHILE_DOWN, 0) + each.get("requests", 0) for each in facts)


@pytest.mark.parametrize("host_count", [1, 3], ids=["single", "three"])
@pytest.mark.parametrize("seeds", BATCHES, ids=lambda seeds: f"{seeds[0]}..{seeds[-1]}")
def test_lives_go_no_worse_than_under_compose(tmp_path, seeds, host_count):
    expected = on_compose(seeds, tmp_path.parent)
    with engines.fairway(tmp_path, [probe_image(tmp_path)], host_count) as engine:
        lives = play(engine, seeds)
    own = failed_requests(each.facts for each in lives.values())
    sys.stdout.write(f"failed requests: {failed_requests(expected.values())} with Compose, {own} with Fairway\n")
    assert not (found := [line for seed in seeds for line in unlisted(seed, expected[seed], lives[seed])]), "\n".join(
        found
    )
    assert own <= failed_requests(expected.values())
