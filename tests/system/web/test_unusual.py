"""The web page with unusual names, and while daemons restart."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from playwright.sync_api import expect

from tests.system.cluster import Cluster
from tests.system.web.browser import PHONE, User

pytestmark = [pytest.mark.lab, pytest.mark.release]

IDLE = '{image: "static-web:1", deploy: {replicas: 0}}'


def test_links_and_search_work_with_any_name(viewer: User, deployed: Callable[[str], str]) -> None:
    names = ["api", "Api_v2.1", "x" * 60]
    app = deployed("services:\n" + "".join(f"  {name}: {IDLE}\n" for name in names))
    viewer.look(size=PHONE)
    for name in names:
        page = viewer.open(f"/apps/default/{app}")
        page.get_by_role("link", name=f"{app}/{name}", exact=True).click()
        page.reload()
        expect(page.get_by_role("heading", level=1)).to_have_text(f"{app}/{name}")
        expect(page.get_by_text("static-web:1")).to_be_visible()
        viewer.assert_accessible()
        page.get_by_role("link", name=app, exact=True).click()
        page.keyboard.press("/")
        page.get_by_role("combobox", name="Name or ID").fill(f"{app}/{name}")
        page.get_by_role("option", selected=True).click()
        expect(page.get_by_role("heading", level=1)).to_have_text(f"{app}/{name}")
    for path in ("/services/default/a%2Fb/%40c", "/hosts/50%25", "/tasks/none", "/no/such/view"):
        expect(viewer.open(path).get_by_text("Not found", exact=True)).to_be_visible()


def test_the_page_catches_up_after_restarts(viewer: User, cluster: Cluster, deployed: Callable[[str], str]) -> None:
    app = deployed(f"services:\n  web: {IDLE}\n")
    page = viewer.open(f"/services/default/{app}/web")
    expect(page.get_by_text("0/0")).to_be_visible()
    with page.expect_request("**/Watch"):
        for host in cluster.lab.hosts():
            cluster.restart(host)
            cluster.wait_steady()
    cluster.deploy(f'name: {app}\nservices:\n  web: {{image: "static-web:1", init: true, labels: {{tier: new}}}}\n')
    expect(page.get_by_text("1/1")).to_be_visible()
    expect(page.get_by_text("tier=new")).to_be_visible()
    expect(page.get_by_text("Live", exact=True)).to_be_visible()
    viewer.errors.clear()  # the browser reports each call that failed meanwhile
