""".ci/run with a stand-in for ./run: which part it runs, its exit status and its last line."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

import pytest

PIPELINE = Path(__file__).parents[2] / ".ci/run"
RUN = """#!/bin/sh
echo "$*" >>calls
case $2 in rest | release) name=$2 ;; *) name=$1 ;; esac
[ "$name" = "$FAILING" ] && result=failed || result=passed
echo "==== $name $result in 1.00s ===="
[ $result = passed ]
"""


@pytest.mark.parametrize(
    ("commits", "part", "failing", "last"),
    [
        (40, 1, "", "test passed"),
        (41, 2, "check", "test passed"),
        (42, 3, "test", "test failed"),
        (47, 8, "release", "release failed"),
        (48, 1, "rest", "rest failed"),
    ],
)
def test_the_commit_selects_the_part_and_every_failure_counts(
    tmp_path: Path, commits: int, part: int, failing: str, last: str
) -> None:
    (tmp_path / ".ci").mkdir()
    shutil.copy(PIPELINE, tmp_path / ".ci")
    for name, text in {"run": RUN, "git": f"#!/bin/sh\necho {commits}\n"}.items():
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o755)
    environment = os.environ | {"FAILING": failing, "PATH": f"{tmp_path}:{os.environ['PATH']}"}
    done = subprocess.run([tmp_path / ".ci/run"], env=environment, capture_output=True, text=True, check=False)
    assert (tmp_path / "calls").read_text().splitlines()[-3:] == [
        "test --costliest 20",
        "test rest --costliest 20",
        f"test release --part {part} --costliest 20",
    ]
    assert (done.returncode, done.stdout.splitlines()[-1]) == (bool(failing), f"==== {last} in 1.00s ====")
