"""One Envoy for all tests of this folder."""

from __future__ import annotations

import pytest

from tests.proxy.lone import lone_proxy


@pytest.fixture(scope="package")
def lone():
    with lone_proxy() as made:
        yield made
