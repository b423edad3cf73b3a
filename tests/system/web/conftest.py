"""A browser for each module, and the people who use it. An error in its console fails the test."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser

from tests.system.cluster import Cluster
from tests.system.web.browser import User, launched, signed_in


# By module: Playwright keeps an event loop in the main thread, which other tests must not meet.
@pytest.fixture(scope="module")
def chromium(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with launched(cluster, tmp_path_factory.mktemp("chromium")) as browser:
        yield browser


@pytest.fixture(scope="module")
def users(cluster: Cluster, chromium: Browser) -> Iterator[Users]:
    with contextlib.ExitStack() as stack:
        yield Users(cluster, chromium, stack)


class Users(dict[str, User]):
    """By their role in the whole cluster; each signs in on first use."""

    def __init__(self, cluster: Cluster, chromium: Browser, stack: contextlib.ExitStack) -> None:
        super().__init__()
        self._sign_in = lambda role: stack.enter_context(signed_in(cluster, chromium, f"web-{role}", "--role", role))

    def __missing__(self, role: str) -> User:
        return self.setdefault(role, self._sign_in(role))


def _for_one_test(user: User) -> Iterator[User]:
    yield user
    errors = user.errors.copy()
    user.page.goto("about:blank")
    user.look()
    user.errors.clear()
    assert errors == [], "the browser's console has errors"


@pytest.fixture
def admin(users: Users) -> Iterator[User]:
    yield from _for_one_test(users["admin"])


@pytest.fixture
def viewer(users: Users) -> Iterator[User]:
    yield from _for_one_test(users["viewer"])


@pytest.fixture(params=[pytest.param("viewer", marks=pytest.mark.release), "admin"])
def user(request: pytest.FixtureRequest, users: Users) -> Iterator[User]:
    """Runs a test as each of the two."""
    yield from _for_one_test(users[request.param])
