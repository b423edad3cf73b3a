"""What the tutorial and the page on CI tell people to type and to save is accepted."""

from __future__ import annotations

import re
import shlex
from pathlib import Path

import pytest

from cli import arguments
from cli.compose import project
from spec.pages import DOCS

PAGES = ("start/tutorial.md", "guides/ci.md")
# To the end of a line, or of a code span.
COMMAND = re.compile(r"(?m)(?:^    |\| |`|- |run: )fairway ([^`\n]+)")
COMPOSE_FILE = re.compile(r"(?s)```yaml\n(name: .*?)```")
NAMED_ONLY = {"secret create"}  # in prose, without its arguments


@pytest.mark.parametrize("page", PAGES)
def test_every_command_parses(page: str) -> None:
    commands = set(COMMAND.findall((DOCS / page).read_text())) - NAMED_ONLY
    assert "plan" in commands
    refused = []
    for command in sorted(commands):
        try:
            arguments.parse(shlex.split(command))
        except SystemExit:
            refused.append(command)
    assert refused == []


@pytest.mark.parametrize("page", PAGES)
def test_the_compose_file_is_accepted_without_warnings(page: str, tmp_path: Path) -> None:
    (text,) = COMPOSE_FILE.findall((DOCS / page).read_text())
    (tmp_path / "compose.yaml").write_text(text)
    assert project.load([tmp_path / "compose.yaml"], {"TAG": "1"}).warnings == []
