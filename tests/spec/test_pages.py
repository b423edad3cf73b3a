"""The manual: links and messages lead somewhere, and the way in stays short."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from spec.pages import DOCS, Page

ROOT = DOCS.parent
PAGES = [ROOT / "README.md", ROOT / "CONTRIBUTING.md", *sorted(DOCS.rglob("*.md"))]
LINK = re.compile(r"\]\((?!https?:)([^)#\s]*)(?:#([^)\s]*))?\)")


def anchors(page: Path) -> set[str]:
    """As GitHub makes them of headings."""
    headings = re.findall(r"(?m)^#+ (.*)$", page.read_text())
    return {re.sub(r"[^\w\- ]", "", each.lower()).replace(" ", "-") for each in headings}


@pytest.mark.parametrize("page", Page)
def test_messages_name_pages_that_exist(page: Page) -> None:
    assert Path(f"{page}").is_file()


def test_links_lead_somewhere() -> None:
    broken = []
    for page in PAGES:
        for name, anchor in LINK.findall(page.read_text()):
            target = (page.parent / name).resolve() if name else page
            if not target.exists() or (anchor and anchor not in anchors(target)):
                broken.append(f"{page.relative_to(ROOT)}: {name}#{anchor}")
    assert broken == []


def test_start_concepts_and_guides_are_short() -> None:
    pages = [page for page in PAGES if page.parent.name in ("start", "concepts", "guides")]
    assert 0 < sum(len(page.read_text().split()) for page in [DOCS / "index.md", *pages]) < 20_000
