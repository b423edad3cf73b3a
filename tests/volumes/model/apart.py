"""Runs cases.py in a mount namespace of its own.

Other tests then never see its disks that are cut off, and its mounts go with the process, however it ends.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

CASES = Path(__file__).with_name("cases.py")


def run_apart(folder: Path, chosen: str, seed: int = 1, steps: int = 0) -> None:
    """`chosen`: as pytest's -k."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    environment |= {"MODEL_SEED": str(seed), "MODEL_STEPS": str(steps)}
    options = ["-qs", "--tb=short", "-p", "no:cacheprovider", f"--basetemp={folder / 'cases'}", "-k", chosen]
    options += ["--time-limit", "0"]  # that of the calling test applies
    command = ["unshare", "--mount", sys.executable, "-m", "pytest", *options, str(CASES)]
    assert not subprocess.run(command, env=environment, check=False).returncode, "see the output"
