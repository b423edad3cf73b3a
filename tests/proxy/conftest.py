"""Provides one Envoy for all tests of this folder, and a separate one for each test that stops or replaces it."""

from __future__ import annotations

import pytest

from tests.proxy.lone import lone_proxy


@pytest.fixture(scope="package")
def lone():
    with lone_proxy() as made:
        yield made


@pytest.fixture
def own():
    with lone_proxy() as made:
        yield made
