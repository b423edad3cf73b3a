"""The log view and the shell page, in Chromium against a lab."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest
from playwright.sync_api import Locator, Page, expect

from tests.system.cluster import Cluster, run_in_task
from tests.system.web.browser import PHONE, User

pytestmark = pytest.mark.lab

MARKUP = "<img src=x onerror=alert(1)>"
LINES = [
    f"\x1b[1;31mERROR\x1b[0m: no queue at {MARKUP}",
    '{"time":"2026-01-31T12:00:00Z","level":"info","msg":"request served","path":"/cart","status":200}',
    '{"level":"error","msg":"Gr\\u00f6\\u00dfe \\u001b[33mfehlt","status":503,"order":{"id":12345678901234567890}}',
    '"a string, not an object"',
    "last words",
]
SERVICES = {
    name: {"image": "static-web:1", "init": False, "stop_grace_period": "0s", "command": ["sh", "-c", script]}
    for name, script in {
        "api": 'seq 600; echo "$$TEXT"; touch /tmp/out; tail -n +1 -f /tmp/out',
        "db": "echo 'WARNING: no password set' >&2; sleep 9999",
    }.items()
}
LOGS = "/apps/default/talk?tab=logs"


@pytest.fixture(scope="module")
def api(cluster: Cluster) -> Iterator[str]:
    """The id of its task."""
    services = {**SERVICES, "api": {**SERVICES["api"], "environment": {"TEXT": "\n".join(LINES)}}}
    cluster.deploy(json.dumps({"name": "talk", "services": services}))
    try:
        cluster.wait(lambda: "last words" in cluster.fairway("logs", "talk/api").stdout, "it has written")
        yield json.loads(cluster.fairway("logs", "talk/api", "--tail", "1", "-o", "json").stdout)["task_id"]
    finally:
        cluster.remove("talk")


def texts(page: Page) -> Locator:
    return page.locator(".log-text")


def test_lines_are_readable_and_searched(user: User, api: str) -> None:
    page = user.open(LOGS)
    expect(page.locator(".log-text .ansi-1")).to_have_text("ERROR")
    expect(texts(page).filter(has_text=MARKUP)).to_have_count(1)
    expect(texts(page).filter(has_text=LINES[3])).to_have_count(1)
    expect(page.get_by_role("log").locator("img")).to_have_count(0)
    failed = texts(page).filter(has_text="Größe fehlt status=503")
    failed.get_by_role("button", name="JSON").click()
    expect(failed.locator("pre")).to_contain_text('"id": 12345678901234567890')

    search = page.get_by_label("Search the logs")
    for typed, marked in [("error: NO", ["ERROR", ": no"]), ("GRÖßE", ["Größe"]), ("status=503", ["status", "503"])]:
        search.fill(typed)
        search.press("Enter")
        expect(page.locator("mark")).to_have_text(marked)
    page.get_by_label("Context").select_option("2")
    page.reload()
    expect(page.locator(".log-line.context")).to_have_count(4)
    expect(page.get_by_role("status").filter(has_text="1 hit")).to_be_visible()
    user.assert_accessible()
    user.look("dark", PHONE)
    user.assert_accessible()

    user.open(f"{LOGS}&q=(a&regex=1")
    expect(page.get_by_role("alert")).to_contain_text("missing )")
    user.open(f"{LOGS}&until=2020-01-01T00:00:00Z")
    expect(page.get_by_text("No lines")).to_be_visible()
    user.open(f"{LOGS}&stream=stderr&since=1h")
    expect(texts(page)).to_have_text(["WARNING: no password set"])


@pytest.mark.release
def test_new_lines_are_followed_once_and_old_ones_are_dropped(cluster: Cluster, viewer: User, api: str) -> None:
    page = viewer.open(f"/tasks/{api}?tab=logs")
    expect(texts(page).last).to_have_text("last words")
    run_in_task(cluster, api, "sh", "-c", "echo fresh >> /tmp/out")
    expect(texts(page).last).to_have_text("fresh")
    expect(texts(page).filter(has_text="last words")).to_have_count(1)
    run_in_task(cluster, api, "sh", "-c", "seq 10001 13000 >> /tmp/out")
    expect(texts(page).last).to_have_text("13000")
    expect(texts(page).last).to_be_in_viewport()
    expect(texts(page)).to_have_count(2000)
    page.get_by_role("link", name="Show earlier lines").click()
    expect(page.get_by_role("button", name="Follow", exact=True)).to_have_attribute("aria-pressed", "false")
    expect(texts(page).first).to_be_attached()


def test_the_shell_has_the_size_of_its_window_and_tells_the_exit_status(admin: User, api: str) -> None:
    with admin.open(f"/tasks/{api}").context.expect_page() as opened:
        admin.page.get_by_role("link", name="Shell").click()
    with opened.value as page:
        screen, status = page.locator(".xterm-rows"), page.get_by_role("status")
        expect(status).to_have_text("Connected")
        page.keyboard.type("printf '\\377\\344\\275'; sleep 0.1; printf '\\240%s\\n' $((6 * 7))\n")
        expect(screen).to_contain_text("你42")
        admin.assert_accessible(page)
        rows = screen.locator("> div")
        before = rows.count()
        page.set_viewport_size({"width": 700, "height": 400})
        expect(rows).not_to_have_count(before)
        page.keyboard.type('echo "size $(stty size)"\n')
        expect(screen).to_contain_text(f"size {rows.count()} ")
        page.keyboard.type("exit 7\n")
        expect(status).to_have_text("Exited with status 7")


@pytest.mark.release
def test_a_shell_from_a_link_waits_for_a_click_and_a_viewer_gets_none(viewer: User, api: str) -> None:
    page = viewer.open(f"/shell?tenant=default&task={api}&name=api.1")
    expect(page.get_by_role("status")).to_have_text("Not connected")
    page.get_by_role("button", name="Connect").click()
    expect(page.locator("#status.bad")).to_contain_text("exec")
