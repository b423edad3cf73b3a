"""The history of a real host, as charts in Chromium and on the command line."""

from __future__ import annotations

import re

import pytest
from playwright.sync_api import expect

from tests.system.cluster import Cluster
from tests.system.web.browser import PHONE, User

pytestmark = [pytest.mark.lab, pytest.mark.release]


def test_charts_of_a_host(cluster: Cluster, viewer: User) -> None:
    cluster.wait(lambda: len(cluster.json("stats", "--by", "host")["lines"]) == 3, "every host has a history")
    page = viewer.open("/hosts/host-2?tab=metrics")
    memory = page.get_by_role("figure").filter(has_text="Memory")
    expect(memory).to_contain_text(re.compile(r"mean [\d.]+ [MG]iB"))
    viewer.assert_accessible()

    page.get_by_role("button", name="7d").press("Enter")
    expect(page).to_have_url(re.compile("range=7d"))
    page.reload()
    expect(page.get_by_role("button", name="7d")).to_have_attribute("aria-pressed", "true")
    memory.get_by_role("slider").press("Home")
    expect(memory).to_contain_text("mean no data")
    viewer.look("dark", PHONE)
    expect(page.locator("html")).to_have_attribute("data-theme", "dark")
    viewer.assert_accessible()
