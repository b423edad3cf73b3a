from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.simulated.world.cluster import Cluster


@pytest.fixture
def cluster(make_cluster: Callable[..., Cluster]) -> Cluster:
    return make_cluster(hosts=1)
