"""The report of CPU time counts a test's child processes, and not its waiting."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

from lab.trees import SOURCE

BUSY = """
import subprocess, sys
def test():
    subprocess.run([sys.executable, "-c", "import time\\nwhile time.process_time() < 0.3: pass"])
"""


def test_the_costliest_module_is_printed(tmp_path: Path) -> None:
    (tmp_path / "test_busy.py").write_text(BUSY)
    (tmp_path / "test_asleep.py").write_text("import time\ndef test(): time.sleep(0.5)")
    result = tmp_path / "cpu.json"
    options = ["-q", "-n1", "-ptests.cpu_time", "--costliest=1", f"--cpu-json={result}", f"--rootdir={tmp_path}"]
    output = subprocess.check_output([sys.executable, "-m", "pytest", *options, tmp_path], cwd=SOURCE, text=True)
    assert "test_busy.py" in output and "test_asleep.py" not in output
    assert json.loads(result.read_text()).keys() == {"test_busy.py::test", "test_asleep.py::test"}
