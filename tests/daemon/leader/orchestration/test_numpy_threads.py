"""A host that becomes the leader loads NumPy without its pool of threads."""

import os
import subprocess
import sys

import pytest


@pytest.mark.parametrize("module", ["plan", "placement.volume_problems"])
def test_loading_the_scheduler_starts_no_thread(module: str) -> None:
    code = f"import os, sys, daemon.leader.orchestration.{module}\n"
    code += "print('numpy' in sys.modules, len(os.listdir('/proc/self/task')))"
    environment = {name: value for name, value in os.environ.items() if name != "OPENBLAS_NUM_THREADS"}
    done = subprocess.run([sys.executable, "-c", code], env=environment, capture_output=True, text=True, check=True)
    assert done.stdout.split() == ["True", "1"]
