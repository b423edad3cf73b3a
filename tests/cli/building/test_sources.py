"""The fingerprint of a build changes with what goes into the image, and with nothing else."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Any

import pytest

from cli.building.sources import copied_paths, fingerprint

IGNORED = "\ufeff# notes\r\n*.md\r\n!README.md\r\n**/*.log\r\n/build/\r\ntemp?\r\n"
FILES = ("app.py", "README.md", "NOTES.md", "docs/a.md", "a/b/c.log", "build/out", "temp1", ".git/HEAD", "compose.yaml")


def of(folder: Path, **keys: Any) -> str:
    return fingerprint({"web": {"context": str(folder), **keys}}, "web", lambda _: None, [folder / "compose.yaml"])


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    for name in FILES:
        (path := tmp_path / "one" / name).parent.mkdir(parents=True, exist_ok=True)
        path.write_text(name)
    (tmp_path / "one/Dockerfile").write_text("FROM scratch\nCOPY . /app\n")
    (tmp_path / "one/.dockerignore").write_text(IGNORED, newline="")
    return tmp_path / "one"


@pytest.mark.parametrize("name", FILES)
def test_only_files_that_the_builder_gets_count(folder: Path, name: str) -> None:
    before = of(folder)
    (folder / name).write_text("changed")
    assert (of(folder) != before) == (name in ("app.py", "README.md", "docs/a.md"))


def test_another_checkout_has_the_same_and_other_options_do_not(folder: Path) -> None:
    assert of(folder) == of(Path(shutil.copytree(folder, folder.with_name("two")))) == of(folder, no_cache=True)
    assert len({of(folder), of(folder, args={"A": "1"}), of(folder, args={"A": "2"}), of(folder, target="x")}) == 4


def test_sources_that_are_not_all_here_have_none(folder: Path) -> None:
    assert not of(folder / "elsewhere")
    assert not of(folder, dockerfile_inline="FROM scratch\nCOPY dist /app\n")
    assert of(folder, dockerfile_inline="FROM scratch\nCOPY docs /app\n")


@pytest.mark.parametrize(
    ("lines", "paths"),
    [
        ("COPY a ./b/ /c\nadd --chown=1 d \\\n  e /f", {"a", "b", "d", "e"}),
        ("COPY --from=build /out /app\n# COPY x y\nADD https://example.com/a /a", set()),
        ("COPY . /app", None),
        ("COPY *.py /app/", None),
        ("COPY $SOURCE /app", None),
        ('COPY ["a b", "/c"]', None),
        ("RUN --mount=type=bind,target=/src make", None),
    ],
)
def test_a_dockerfile_narrows_the_context_only_where_that_is_certain(lines: str, paths: set[str] | None) -> None:
    assert copied_paths(f"FROM scratch\n{lines}\n") == paths
