"""Finds and presses things on the page by their role and name, as a screen reader would."""

from __future__ import annotations

from playwright.sync_api import Locator, Page, expect


def row(within: Page | Locator, text: str) -> Locator:
    return within.get_by_role("row").filter(has_text=text)


def host_row(page: Page, name: str) -> Locator:
    """In the list of hosts, where the problem of one host can name another."""
    return page.get_by_role("row").filter(has=page.get_by_role("link", name=name, exact=True))


def item(page: Page, region: str, text: str) -> Locator:
    return page.get_by_role("region", name=region).get_by_role("listitem").filter(has_text=text)


def button(within: Page | Locator, name: str) -> Locator:
    return within.get_by_role("button", name=name, exact=True)


def follow(within: Page | Locator, name: str) -> None:
    within.get_by_role("link", name=name, exact=True).first.click()


def tab(page: Page, name: str) -> None:
    follow(page.get_by_role("navigation", name="Tabs"), name)


def confirm(page: Page, name: str) -> None:
    button(page.get_by_role("dialog"), name).click()
    expect(page.get_by_role("dialog")).to_have_count(0)


def style_of(page: Page, selector: str, name: str) -> str:
    """Finds and reads in one step: an element that the page has replaced in between has no style."""
    read = """([selector, name]) => {
        const found = document.querySelector(selector);
        return found && getComputedStyle(found)[name];
    }"""
    return page.wait_for_function(read, arg=[selector, name]).json_value()
