"""Which entry of an index is taken."""

from __future__ import annotations

from typing import Any

import pytest

from runtime.images.manifests import choose_platform


def entry(text: str) -> dict[str, Any]:
    """ "amd64/v3", "none" for no platform; with "+sbom" it is an artifact."""
    platform, _, artifact = text.partition("+")
    made: dict[str, Any] = {"artifactType": f"application/{artifact}"} if artifact else {}
    if platform != "none":
        made["platform"] = dict(zip(("os", "architecture", "variant"), ["linux", *platform.split("/")], strict=False))
    return made


@pytest.mark.parametrize(
    ("offered", "architecture", "taken"),
    [
        ("amd64/v3 amd64/v2 amd64", "amd64", "amd64"),
        ("amd64/v2 amd64/v1", "amd64", "amd64/v1"),
        ("amd64/v4 amd64/odd amd64/v2 amd64/v3", "amd64", "amd64/v2"),
        ("arm64/v9 arm64/v8.2 arm/v7 arm64/v8", "arm64", "arm64/v8"),
        ("arm64/v8.10 arm64/v8.2", "arm64", "arm64/v8.2"),
        ("arm64/v8 arm64", "arm64", "arm64/v8"),
        ("amd64 aarch64", "arm64", "aarch64"),
        ("none amd64/v3", "amd64", "amd64/v3"),
        ("none+sbom arm64 none", "amd64", "none"),
        ("amd64+sbom amd64", "amd64", "amd64"),
    ],
)
def test_the_entry_that_most_hosts_run_is_taken(offered: str, architecture: str, taken: str) -> None:
    assert choose_platform([entry(each) for each in offered.split()], architecture) == entry(taken)
