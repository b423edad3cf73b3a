"""The workflows, and those in the manual, use no GitHub action that needs Node.js 20, which GitHub has retired."""

from __future__ import annotations

import re

from lab.trees import SOURCE

# These major versions run on Node.js 24.
VERSIONS_MIN = {
    "checkout": 7,
    "upload-artifact": 7,
    "download-artifact": 8,
    "upload-pages-artifact": 5,
    "deploy-pages": 5,
}


def test_no_action_is_outdated() -> None:
    files = [*SOURCE.glob(".github/workflows/*.yml"), *SOURCE.glob("docs/**/*.md")]
    used = {found for file in files for found in re.findall(r"uses: actions/([\w-]+)@v(\d+)", file.read_text())}
    assert used
    assert not [(name, version) for name, version in used if int(version) < VERSIONS_MIN[name]]
