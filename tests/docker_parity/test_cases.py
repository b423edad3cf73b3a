"""Every key that the docs compare with Docker has a case in cases.yaml, and every known difference is documented."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from cli.compose import project as compose
from spec.pages import DOCS
from tests.docker_parity import sides
from tests.docker_parity.cases import ALWAYS, APP, CASES, WITHOUT_CASE, project

PAGE = (DOCS / "reference/compose.md").read_text()


def claims() -> set[str]:
    """The keys whose row names Docker or Compose."""
    table = PAGE.partition("<!-- keys:")[2].partition("<!-- end of keys")[0]
    rows = re.findall(r"^\| (`.*?`) \| (.*) \|$", table, re.MULTILINE)
    return {key for keys, about in rows if re.search("Docker|Compose", about) for key in re.findall("`(.*?)`", keys)}


def paths(value: Any, before: str = "") -> Iterator[str]:
    for key, below in value.items() if isinstance(value, dict) else ():
        yield before + key
        yield from paths(below, f"{before}{key}.")


def test_a_key_that_claims_dockers_behaviour_has_a_case_or_a_reason() -> None:
    tried = {path for case in CASES for path in paths(case.service)}
    assert {"command", "tmpfs", "networks.*.labels"} <= claims()
    assert claims() - tried == WITHOUT_CASE.keys()
    assert all(WITHOUT_CASE.values())


def test_every_difference_is_in_the_docs() -> None:
    text = " ".join(PAGE.split())
    known = [*ALWAYS, *(each for case in CASES for each in case.differs)]
    assert [each.docs for each in known if each.docs not in text] == []


@pytest.mark.parametrize("name", [APP, sides.STACK])
def test_the_cases_can_be_deployed(name: str, tmp_path: Path) -> None:
    sides.write_files(tmp_path)
    read = compose.load([tmp_path / f"{name}.json"], {}, compose.Choices(name))
    assert read.spec.services.keys() == project(stack=name == sides.STACK)["services"].keys()
