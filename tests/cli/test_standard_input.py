"""`exec` and `run` pass on the input that is meant for them, and leave a loop its lines."""

from __future__ import annotations

import subprocess
import sys

import pytest

ASK = "import sys; from cli.commands.tasks.standard_input import is_given; print(is_given('-T' in sys.argv))"


@pytest.mark.parametrize(
    ("line", "is_given", "warns"),
    [
        ("ASK <dump", True, False),
        ("timeout 60 ASK <dump", True, False),
        ("cat dump | ASK", True, False),
        ("cat dump | timeout 60 ASK -T", True, False),
        ("ASK </dev/null", False, False),
        ("while read -r _; do ASK; break; done <dump", False, False),
        ("cat dump | while read -r _; do ASK; break; done", False, True),
    ],
)
def test_is_given(tmp_path, line, is_given, warns):
    (tmp_path / "dump").write_text("one\ntwo\n")
    script = line.replace("ASK", f'{sys.executable} -c "{ASK}"') + "; true"
    done = subprocess.run(["bash", "-c", script], cwd=tmp_path, capture_output=True, text=True, check=True)
    assert (done.stdout.strip(), "-i" in done.stderr) == (str(is_given), warns)
