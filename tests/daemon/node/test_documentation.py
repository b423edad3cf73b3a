"""The documentation of settings names every one of them, with its default."""

from __future__ import annotations

import dataclasses
from pathlib import Path

import pytest

from daemon.node.config.file import load
from daemon.node.config.reference import sample
from daemon.node.config.sections import Config

PAGE = (Path(__file__).parents[3] / "docs" / "reference/configuration.md").read_text()
KEYS = [
    f"{table.name}.{key.name}"
    for table in dataclasses.fields(Config())
    for key in dataclasses.fields(getattr(Config(), table.name))
]


@pytest.mark.parametrize("key", KEYS)
def test_every_setting_is_documented(key: str) -> None:
    assert f"`{key}`" in PAGE


def test_every_line_of_the_sample_file_can_be_switched_on(tmp_path: Path) -> None:
    (path := tmp_path / "fairwayd.toml").write_text(sample().replace("\n# ", "\n"))
    assert load(path) == Config()
