"""The manual as a site, in a Chromium that has no network."""

import subprocess
import sys
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import expect, sync_playwright

from tests.system.cluster import ROOT, WAIT_SECONDS_MAX
from tests.system.web.browser import DESKTOP, FLAGS, PHONE

pytestmark = [pytest.mark.root, pytest.mark.release]

SITE = "http://localhost/"


@pytest.fixture(scope="module")
def visit(tmp_path_factory):
    folder = tmp_path_factory.mktemp("manual")
    subprocess.run([sys.executable, "-m", "mkdocs", "build", "-q", "-d", folder], cwd=ROOT, check=True)
    starter = folder / "chromium"
    starter.write_text('#!/bin/sh\nexec unshare --net chromium "$@"\n')
    starter.chmod(0o755)
    requested = []

    def serve(route):
        requested.append(route.request.url)
        path = folder / urlsplit(route.request.url).path.lstrip("/")
        route.fulfill(path=path / "index.html" if path.is_dir() else path)

    def visit(path, size):
        page.set_viewport_size({"width": size[0], "height": size[1]})
        page.goto(SITE + path)
        return page

    expect.set_options(timeout=WAIT_SECONDS_MAX * 1000)
    with sync_playwright() as playwright, playwright.chromium.launch(executable_path=starter, args=FLAGS) as browser:
        page = browser.new_page()
        page.context.route("**", serve)
        yield visit
    assert [url for url in requested if not url.startswith(SITE)] == []


@pytest.mark.parametrize(
    ("words", "guide"),
    [("rollback", "releases"), ("staging", "environments"), ("disk full", "troubleshooting"), ("restore", "restore")],
)
def test_search_finds_the_guide_first(visit, words, guide):
    first = visit(f"?q={words}", DESKTOP).locator(".md-search-result__link").first
    expect(first).to_be_visible()
    assert urlsplit(first.get_attribute("href")).path == f"/guides/{guide}/"


@pytest.mark.parametrize("path", ["", "start/tutorial/", "reference/storage/", "reference/commands/volume/"])
def test_pages_fit_a_phone(visit, path):
    assert visit(path, PHONE).evaluate("document.documentElement.scrollWidth <= innerWidth")
