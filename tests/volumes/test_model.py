"""A short run of the model of volumes. trial_model.py has the long one."""

from __future__ import annotations

from tests.volumes.model.user import run_steps


def test_acknowledged_files_survive_random_commands_and_faults(tmp_path):
    assert run_steps(tmp_path, seed=1, steps=60)["files"]
