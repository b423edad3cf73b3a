"""2,000 random steps of edits, deploys and writes: eight histories. `SEEDS=A..B` plays others."""

from __future__ import annotations

import pytest

from tests.simulated.project_folders.model import History


@pytest.mark.parametrize("run", range(8))
def test_a_deploy_takes_no_data_and_code_follows(one, seed: int, run: int) -> None:
    history = History(one, seed + run)
    history.play(250)
    print(dict(history.done), dict(history.rows))  # noqa: T201
