"""Commands that messages and the manual tell people to type exist, and are no aliases."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

from cli.catalogue.families import FAMILIES, LISTED

ROOT = Path(__file__).parents[3]
TYPED = re.compile(r"(?:`|\n *|\$ )(?:sudo )?fairway ([a-z][a-z-]*(?: [a-z][a-z-]*){0,2})")
NOT_OURS = {"rollout undo deployment"}  # the example of a command of another tool


def typed() -> Iterator[tuple[Path, str]]:
    pages = [ROOT / "README.md", *(ROOT / "docs").rglob("*.md")]
    pages.remove(ROOT / "docs/reference/upgrade-notes.md")  # it has commands for older clients
    code = [path for folder in ("cli/commands", "daemon", "spec") for path in (ROOT / folder).rglob("*.py")]
    return ((path, words) for path in (*pages, *code) for words in TYPED.findall(path.read_text()))


def test_commands_that_people_are_told_to_type_exist() -> None:
    known = {*LISTED, *FAMILIES, "help"}
    unknown = [
        f"{path.relative_to(ROOT)}: fairway {words}"
        for path, words in typed()
        if words not in NOT_OURS and not any(" ".join(words.split()[:length]) in known for length in (1, 2, 3))
    ]
    assert unknown == []
