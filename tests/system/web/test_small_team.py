"""What a small team looks for on the web page: URLs, real use, backups, causes and changes."""

from __future__ import annotations

import re
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Browser, Locator, Page, expect

from tests.system.cluster import Cluster, run_in_task
from tests.system.conftest import unique_name
from tests.system.web.browser import PHONE, User, signed_in
from tests.system.web.finding import button, confirm, follow, host_row, item, row, style_of, tab

pytestmark = pytest.mark.lab

AMOUNT = r"[\d.]+ [KMG]?i?B"
DATABASE = "echo 'LOG: starting' >&2; while head -c 8192 /dev/zero >>/data/rows; do sleep 1; done"
APP = f"""
name: cafe
services:
  web:
    image: static-web:1
    init: true
    ports: ["18080:8000"]
    deploy: {{resources: {{limits: {{memory: 64m, cpus: "0.5"}}}}}}
    x-fairway:
      http: {{port: 8000, routes: [{{hosts: cafe.example.test, tls: {{issuer: cluster}}}}]}}
  migrate:
    image: static-web:1
    command: ["true"]
    restart: "no"
  db:
    image: static-web:1
    init: true
    user: "0"
    command: [sh, -c, "{DATABASE}; echo 'PANIC: no space left on device' >&2; exit 1"]
    volumes: ["data:/data"]
    deploy: {{restart_policy: {{delay: 1s}}}}
volumes:
  data:
    driver: image
    x-fairway: {{size: 32m, filesystem: ext4, backup: {{to: cafe-nas, schedule: "0 3 1 1 *"}}}}
"""
PREVIEW = """
name: pr-7
services:
  web: {image: "static-web:1", init: true}
  api: {image: "static-web:1", init: true}
  db: {image: "static-web:1", init: true, volumes: ["data:/data"]}
volumes: {data: {}}
"""
COPIED = """
name: files
services:
  db: {image: "static-web:1", init: true, volumes: ["data:/data"]}
volumes:
  data: {driver: image, x-fairway: {size: 300m, filesystem: btrfs, copies: 1, interval: 2s}}
"""


@pytest.fixture(scope="module", autouse=True)
def _cafe(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    folder = tmp_path_factory.mktemp("backups")
    (folder / "nas").mkdir()
    (folder / "password").write_text("correct horse battery staple\n")
    access = (f"--repository={folder}/nas", f"--password-file={folder}/password")
    cluster.fairway("backup", "target", "create", "cafe-nas", *access)
    try:
        cluster.deploy(APP)
        yield
    finally:
        cluster.remove("cafe")
        cluster.fairway("backup", "target", "rm", "cafe-nas")


def fact(page: Page, name: str) -> Locator:
    return page.locator("dl > div").filter(has=page.get_by_text(name, exact=True)).locator("dd")


def test_urls_are_on_the_first_tabs_and_in_the_list_of_apps(viewer: User, cluster: Cluster) -> None:
    page = viewer.open("/apps")
    site = "https://cafe.example.test"
    expect(row(page, "cafe").get_by_role("link", name=site)).to_have_attribute("href", site)
    for name in ("cafe", "cafe/web"):
        follow(page, name)
        expect(page.get_by_role("heading", level=1)).to_have_text(name)
        links = page.get_by_role("region", name="URLs").get_by_role("link")
        expect(links).to_have_text([site, f"http://{cluster.lab.address('host-1')}:18080"])
        viewer.assert_accessible()
    cluster.wait_reached(cluster.lab.address("host-1"), 18080, ["client"])


def test_lists_show_real_use_and_charts_show_limits(viewer: User) -> None:
    page = viewer.open("/hosts")
    expect(host_row(page, "host-2")).to_contain_text(re.compile(rf"%{AMOUNT} of {AMOUNT}[\d.]+%"))
    expect(row(viewer.go("/apps"), "cafe")).to_contain_text(re.compile(f"%{AMOUNT}"))
    expect(row(viewer.go("/volumes"), "cafe/data")).to_contain_text(re.compile(f"{AMOUNT} of 32 MiB"))
    expect(row(viewer.go("/services"), "cafe/web")).to_contain_text(re.compile(f"%{AMOUNT} of 64 MiB"))
    expect(row(page, "cafe/migrate")).to_contain_text("Completed")
    expect(row(page, "cafe/migrate")).not_to_contain_text("0/0")
    follow(page, "cafe/web")
    tab(page, "Metrics")
    expect(page.get_by_role("figure").filter(has_text="Memory")).to_contain_text("limit 64 MiB")
    expect(page.get_by_role("figure").filter(has_text="CPU")).to_contain_text("limit 50%")


def test_a_viewer_of_one_app_sees_its_use_but_not_that_of_hosts(cluster: Cluster, chromium: Browser) -> None:
    with signed_in(cluster, chromium, "waiter", "--role", "viewer", "--tenant", "default", "--app", "cafe") as user:
        page = user.page
        expect(row(user.go("/services"), "cafe/web")).to_contain_text(re.compile(f"{AMOUNT} of 64 MiB"))
        expect(user.go("/hosts").get_by_role("columnheader", name="Memory reserved")).to_be_visible()
        expect(page.get_by_role("columnheader", name="Disk")).to_have_count(0)
        follow(user.go("/volumes"), "cafe/data")
        expect(page.get_by_role("region", name="Backups")).to_contain_text("cafe-nas")
        user.wait_answered()
        expect(page.get_by_role("main").get_by_role("button")).to_have_count(0)
        assert user.errors == []


def test_a_volume_is_backed_up_from_its_page(admin: User, cluster: Cluster) -> None:
    page = admin.open("/volumes")
    expect(row(page, "cafe/data")).to_contain_text("none yet")
    expect(row(page.get_by_role("region", name="Backup targets"), "cafe-nas")).to_contain_text("not set up")
    follow(page, "cafe/data")
    expect(fact(page, "Mounted by")).to_have_text("db")
    button(page, "Back up now").click()
    confirm(page, "Back up now")
    expect(fact(page, "Last backup")).to_have_text(re.compile("just now|ago"))
    (backup,) = cluster.json("volume", "backups", "cafe/data")
    expect(row(page, backup["id"][:8])).to_contain_text("by hand")
    admin.assert_accessible()
    expect(row(admin.go("/volumes"), "cafe/data")).to_contain_text(re.compile("just now|ago"))


def test_a_volume_shows_its_copy_and_takes_a_snapshot(admin: User, cluster: Cluster) -> None:
    def stored(field: str) -> Any:
        return next(each[field] for each in cluster.json("volume", "ls") if each["app"] == "files")

    try:
        cluster.deploy(COPIED)
        follow(page := admin.open("/volumes"), "files/data")
        copy = page.get_by_role("region", name="Copies").get_by_role("row").filter(has_text="host-")
        expect(copy).to_contain_text(re.compile("up to date|as of"))
        expect(copy.get_by_role("link")).to_have_text(cluster.node_names()[stored("copies")[0]["node_id"]])
        expect(page.get_by_role("main")).not_to_contain_text("fencing")

        button(page, "Take snapshot").click()
        page.get_by_role("dialog").get_by_label("Name").fill("before-upgrade")
        confirm(page, "Take snapshot")
        snapshot = row(page.get_by_role("region", name="Snapshots"), "before-upgrade")
        expect(snapshot).to_contain_text(re.compile("just now|ago"))
        assert [each["name"] for each in stored("snapshots")] == ["before-upgrade"]
        admin.assert_accessible()

        cluster.fairway("volume", "snapshot", "--rm", "files/data", "before-upgrade")
        expect(snapshot).to_have_count(0)
        expect(row(admin.go("/trash"), "files/data (before-upgrade)")).to_contain_text("snapshot removed")
    finally:
        cluster.remove("files")


def test_the_trash_has_a_removed_volume_and_the_command_that_restores_it(
    viewer: User, cluster: Cluster, tmp_path: Path
) -> None:
    name = unique_name()
    cluster.fairway("volume", "create", name, "--host", "host-2")
    try:
        with tarfile.open(archive := tmp_path / "data.tar", "w") as packed:
            packed.add(__file__, "rows")
        cluster.fairway("volume", "import", name, str(archive))
        follow(page := viewer.open("/"), "Trash")
        cluster.fairway("volume", "rm", name)
        cells = [name, "removed", "host-2", AMOUNT, "just now|ago", "in [67] days", "fairway trash restore"]
        expect(row(page, name).get_by_role("cell")).to_have_text([*map(re.compile, cells)])
        viewer.assert_accessible()
        follow(row(viewer.go(f"/events?search={name}"), "Volume trashed"), name)
        expect(page.get_by_role("heading", level=1)).to_have_text("Trash")

        cluster.fairway(*row(page, name).locator("code").inner_text().split()[1:])
        expect(row(page, name)).to_have_count(0)
        expect(row(viewer.go("/volumes"), name)).to_contain_text("host-2")
    finally:
        cluster.fairway("volume", "rm", name, ok=False)


def test_a_deploy_and_a_removal_are_one_line_each(viewer: User, cluster: Cluster) -> None:
    try:
        cluster.deploy(PREVIEW)
    finally:
        cluster.remove("pr-7")
    lines = viewer.open("/").get_by_role("list", name="Changes").locator("> li").filter(has_text="pr-7")
    expect(lines).to_contain_text(["pr-7 app removed", "pr-7 app deployed"])
    expect(lines).to_have_count(2)
    expect(lines.first).to_contain_text("local/root")
    lines.first.get_by_text("services api, db, web").click()
    expect(lines.first.get_by_text("pr-7/data volume removed")).to_be_visible()


def test_a_service_names_its_full_volume_which_is_then_grown(admin: User, cluster: Cluster) -> None:
    run_in_task(cluster, "cafe/db", "sh", "-c", "cat /dev/zero >>/data/rows &")
    page = admin.open("/services/default/cafe/db")
    problems = page.get_by_role("region", name="Problems")
    expect(problems).to_contain_text(re.compile("because cafe/data: .*What to do: .*fairway volume grow cafe/data"))
    expect(page.get_by_role("log", name="Last log lines")).to_contain_text("PANIC: no space left on device")
    expect(fact(page, "Restarts")).to_contain_text(re.compile(r"[1-9]\d* · last failed"))
    colour = style_of(page, ".stderr", "borderLeftColor")
    red, green, _blue = map(int, re.findall(r"\d+", colour))
    assert red <= green, "stderr is marked in grey"
    admin.assert_accessible()
    admin.look("dark", PHONE)
    admin.assert_accessible()
    expect(item(admin.go("/"), "What is wrong now", "cafe/db")).to_contain_text(
        re.compile("^cafe/data.*Affectscafe/db")
    )

    follow(page, "cafe/data")
    button(page, "Grow").click()
    page.get_by_label("New size").fill("96")
    confirm(page, "Grow")
    expect(fact(page, "Used")).to_contain_text("of 96 MiB")
    expect(problems).to_have_count(0)
