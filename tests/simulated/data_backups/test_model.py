"""Seeded histories of backups, mishaps and recoveries. trial_model.py plays longer ones."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.simulated.data_backups.model import STEPS, History
from tests.simulated.data_backups.real_restic import Restic
from tests.simulated.world.regions import World


@pytest.mark.parametrize("seed", [1, *(pytest.param(each, marks=pytest.mark.release) for each in (2, 3))])
def test_a_recovery_gives_the_newest_good_backup(
    make_world: Callable[..., World], seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    History(make_world(prod=1), seed, None, monkeypatch).play(sum(STEPS.values()))


def test_a_restored_copy_that_wrote_last_does_not_win_the_recovery(
    make_world: Callable[..., World], seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    history = History(make_world(prod=1), seed, None, monkeypatch)
    history.restore_a_copy()
    history.lose_all_hosts()


@pytest.mark.root
@pytest.mark.release(seconds=200)
def test_so_it_does_with_the_real_restic(
    restic: Restic, make_world: Callable[..., World], seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    History(make_world(prod=1), seed, restic, monkeypatch).play(sum(STEPS.values()))
