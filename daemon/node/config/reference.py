"""Generates the manual's tables of settings and the sample fairwayd.toml from sections.py.

With `--check`, it only verifies that they are up to date.
"""

from __future__ import annotations

import dataclasses
import json
import re
import sys
import textwrap
from collections.abc import Iterator

from daemon.node.config.sections import ABOUT, DEFAULT_PATH, Config
from spec.pages import DOCS
from spec.reference import pages, write

MODULE = "daemon.node.config.reference"
_SECTIONS = (
    "host",
    "api raft join",
    "containerd",
    "network",
    "proxy",
    "metrics",
    "storage images logs",
    "resources",
    "garbage",
    "timing",
    "backup",
)


def sample() -> str:
    lines = [f"## {DEFAULT_PATH}: what is left out, or behind a '#', has its default. Unknown keys are refused."]
    for table in dataclasses.fields(Config):
        lines += ["", f"[{table.name}]"]
        for key, default, description in _settings(table.name):
            without_links = re.sub(r"\[(.*?)\]\(.*?\)", r"\1", description)
            lines += [*(f"## {line}" for line in textwrap.wrap(without_links, 110)), f"# {key} = {default}"]
    return "\n".join(lines) + "\n"


def _settings(table: str) -> Iterator[tuple[str, str, str]]:
    """Yields the key, the default as TOML, and the description of each setting in `table`."""
    for field in dataclasses.fields(getattr(Config(), table)):
        yield field.name, json.dumps(field.default, default=str), field.metadata[ABOUT]


def _rows(section: str) -> Iterator[str]:
    yield from ("| key | default | meaning |", "| --- | --- | --- |")
    for table in section.split():
        yield from (
            f"| `{table}.{key}` | `{default}` | {description} |" for key, default, description in _settings(table)
        )


if __name__ == "__main__":
    manual = pages({f"settings {section}": list(_rows(section)) for section in _SECTIONS}, MODULE)
    sys.exit(write({**manual, DOCS.parent / "packaging/fairwayd.toml": sample()}, MODULE))
