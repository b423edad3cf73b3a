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


@pytest.mark.parametrize("shell", ["bash", "sh"])
@pytest.mark.parametrize(
    ("line", "answers"),
    [
        ("while read x; do ASK; done <dump", "False False"),
        ("cat dump | while read x; do timeout 60 ASK; done", "False False"),
        ("cat dump | while read x; do ASK <dump; cat dump | ASK; break; done", "True True"),
        ("cat dump | while read x; do ASK <<END\nselect\nEND\nbreak; done", "True"),
        ("wrap() { x=$(echo 0); ASK; true; }; wrap <dump; cat dump | wrap", "True True"),
        ("cat dump | while read x; do cat dump | (ASK; true); break; done", "True"),
        ("ASK", "True"),  # a wrapper script, or a command of ssh
    ],
)
def test_with_no_tty_only_a_loop_keeps_its_input(tmp_path, shell, line, answers):
    (tmp_path / "dump").write_text("1\n2\n")
    (tmp_path / "script").write_text(line.replace("ASK", f'{sys.executable} -c "{ASK}" -T') + "; true")
    assert subprocess.check_output([shell, "script"], cwd=tmp_path, input="dump", text=True).split() == answers.split()
