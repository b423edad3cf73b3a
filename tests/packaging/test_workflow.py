"""The workflows for GitHub."""

from __future__ import annotations

import subprocess

import pytest

from lab.conda_programs import program
from lab.trees import SOURCE

pytestmark = pytest.mark.release


def test_actionlint_accepts_them() -> None:
    command = [program("actionlint"), *sorted(SOURCE.glob(".github/workflows/*.yml"))]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
