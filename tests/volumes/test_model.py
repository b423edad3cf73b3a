"""The model of volumes: its single cases and a short random run. trial_model.py has the long one."""

from __future__ import annotations

import pytest

from tests.volumes.model.apart import run_apart

pytestmark = pytest.mark.root


def test_acknowledged_files_survive(tmp_path):
    run_apart(tmp_path, "not every_moment", steps=36)
