"""The web page shows a cause once, with what it affects beneath it."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from playwright.sync_api import expect

from tests.system.cluster import Cluster
from tests.system.web.browser import PHONE, User
from tests.system.web.finding import item

pytestmark = [pytest.mark.lab, pytest.mark.release]

SERVICES = ("db", "queue", "search")


def test_a_lost_host_has_its_advice_once(viewer: User, cluster: Cluster, deployed: Callable[[str], str]) -> None:
    lost = next(host for host in ("host-3", "host-2") if host != cluster.leader())
    pinned = f'{{image: "static-web:1", init: true, deploy: {{placement: {{constraints: [node.hostname == {lost}]}}}}}}'
    app = deployed("services:\n" + "".join(f"  {name}: {pinned}\n" for name in SERVICES))
    page = viewer.open("/")
    try:
        cluster.lab.kill(lost)
        cluster.wait(lambda: all(cluster.pending_reasons(f"{app}/{name}") for name in SERVICES), "the tasks are lost")
        cause = item(page, "What is wrong now", "Host down")
        for name in SERVICES:
            expect(cause.get_by_role("link", name=f"{app}/{name}", exact=True)).to_be_visible()
        expect(cause.get_by_text("What to do:")).to_have_count(1)
        expect(page.get_by_role("region", name="What is wrong now")).not_to_contain_text("--force")
        viewer.assert_accessible()

        problems = viewer.go(f"/apps/default/{app}").get_by_role("region", name="Problems")
        for name in SERVICES:
            expect(problems).to_contain_text(f"{app}/{name}")
        expect(problems.get_by_text("What to do:")).to_have_count(1)
        viewer.look("dark", PHONE)
        viewer.assert_accessible()
    finally:
        cluster.make_whole()
