"""One host is enough for most tests here; `voters` has three."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.simulated.world.cluster import Cluster


@pytest.fixture
def cluster(make_cluster: Callable[..., Cluster], request: pytest.FixtureRequest) -> Cluster:
    return make_cluster(hosts=3 if "voters" in request.fixturenames else 1)


@pytest.fixture
def voters() -> None:
    """`cluster` has three."""
