"""Which builds need more than the layer cache of Buildah and Podman compares."""

from __future__ import annotations

import pytest

from cli.building.layer_cache import LABEL, cache_options

LABELLED, UNCACHED = ["--label", f"{LABEL}=abc"], ["--layers=false"]


@pytest.mark.parametrize(
    ("dockerfile", "with_arguments", "without"),
    [
        ("ARG TAG\nFROM node:$TAG\nCOPY . .\n", [], []),
        ("FROM node\nARG X\nENV X=$X\nRUN make\n", [], []),
        ("FROM node\nRUN make \\\n  arg x\n# ARG X\n", [], []),
        ("FROM node\nRUN make\narg X\nENV X=$X\nCMD x\n", LABELLED, LABELLED),
        ("FROM node AS a\nARG X\nENV X=$X\nFROM node\nCOPY --from=a /a /a\n", LABELLED, LABELLED),
        ("FROM --platform=linux/amd64 node as Base\nARG X\nENV X=$X\nFROM base\nRUN make\n", UNCACHED, LABELLED),
        ("ARG B\nFROM node AS base\nARG X\nENV X=$X\nFROM ${B}\nRUN make\n", UNCACHED, LABELLED),
        (None, UNCACHED, []),
    ],
)
def test_only_an_argument_without_a_run_needs_more(
    dockerfile: str | None, with_arguments: list[str], without: list[str]
) -> None:
    assert cache_options(dockerfile, True, "abc") == with_arguments
    assert cache_options(dockerfile, False, "abc") == without
