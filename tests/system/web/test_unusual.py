"""The web page with unusual names, with rare actions, and while daemons restart."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from playwright.sync_api import Browser, expect

from tests.system.cluster import Cluster
from tests.system.web.browser import PHONE, User, signed_in
from tests.system.web.finding import button, confirm, follow, row

pytestmark = [pytest.mark.lab, pytest.mark.release]

IDLE = '{image: "static-web:1", deploy: {replicas: 0}}'
NOWHERE = "{placement: {constraints: [node.labels.gpu == yes]}}"


def test_links_and_search_work_with_any_name(viewer: User, deployed: Callable[[str], str]) -> None:
    names = ["api", "api_v2-1", "x" * 60]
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


def test_the_rarer_actions(admin: User, cluster: Cluster, deployed: Callable[[str], str]) -> None:
    app = deployed('services:\n  web: {image: "static-web:1", init: true}\n')
    first = cluster.tasks(f"{app}/web")[0]["meta"]["id"]
    page = admin.open(f"/tasks/{first}")
    button(page, "Restart").click()
    confirm(page, "Restart")
    expect(page.get_by_text("Task exited")).to_be_visible()

    path = cluster.folder / "never.yaml"
    path.write_text(f'name: {app}\nservices:\n  web: {{image: "static-web:1", deploy: {NOWHERE}}}\n')
    cluster.fairway("deploy", str(path), "--detach")
    follow(page, "web")
    for action in ("Pause", "Resume", "Abort"):
        button(page, action).click()
        confirm(page, action)
    expect(page.get_by_role("region", name="Rollout")).to_have_count(0)
    expect(row(page, "Running")).to_have_count(1)

    button(page, "Scale").click()
    cluster.remove(app)
    expect(page.get_by_text("Not found", exact=True)).to_be_visible()
    button(page.get_by_role("dialog"), "Scale").click()
    expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text("no service")
    admin.errors.clear()  # the browser reports the refused call

    cluster.fairway("alert", "silence", "host-2", "--for", "1h")
    admin.open("/alerts?tab=silences")
    button(row(page, "host-2"), "End").click()
    confirm(page, "End")
    expect(page.get_by_text("No silences")).to_be_visible()


def test_signing_out_ends_the_session(cluster: Cluster, chromium: Browser) -> None:
    with signed_in(cluster, chromium, "leaver", "--role", "viewer") as user:
        button(user.page, "Sign out").click()
        expect(user.page).to_have_url(f"{user.origin}/auth/signin")
        expect(user.open("/hosts")).to_have_url(f"{user.origin}/auth/signin?next=%2Fhosts")
