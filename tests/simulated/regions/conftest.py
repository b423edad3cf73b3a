"""Worlds that several modules use."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.simulated.world.regions import World


@pytest.fixture
def two(make_world: Callable[..., World]) -> World:
    """eu and us, with one host each, not paired."""
    return make_world(eu=1, us=1)


@pytest.fixture
def paired(two: World) -> World:
    two.pair("eu", "us")
    return two
