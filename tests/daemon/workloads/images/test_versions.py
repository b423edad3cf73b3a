"""Later versions among the tags of real repositories."""

from __future__ import annotations

import pytest

from daemon.workloads.images.versions import newer_tags


@pytest.mark.parametrize(
    ("tag", "among", "newer"),
    [
        (
            "16.2-alpine",
            "16.9-alpine 16.10-alpine 16.11 17.1-alpine 18beta1-alpine 17-alpine",
            "16.10-alpine 17.1-alpine",
        ),
        ("16", "15 16.4 17 18rc1 latest", " 17"),
        ("v3.1.2", "v3.1.3 3.2.0 v3.2.0-rc1 v3.2", "v3.1.3 "),
        ("3.19", "3.20 20240329 2024.1", "3.20 "),
        ("9", "10 20240101", " 10"),
        ("2024.07.0", "2024.10.1 2025.02.0 v5.8.1", "2024.10.1 2025.02.0"),
        ("1.22.3.4392-d7c624def", "1.23.0.4497-a1b1f3c10 1.24.0.1-armhf", "1.23.0.4497-a1b1f3c10 "),
        ("4.0.9-ls250", "4.0.10-ls257 4.0.11-develop", "4.0.10-ls257 "),
        ("alpine-1.2", "alpine-1.3 debian-1.4", "alpine-1.3 "),
        ("latest", "1 2", " "),
        ("1.2", "1.1 1.2 1.02", " "),
    ],
)
def test_only_tags_of_the_same_shape_are_later_versions(tag: str, among: str, newer: str) -> None:
    assert " ".join(newer_tags(tag, among.split())) == newer
