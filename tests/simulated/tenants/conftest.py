from __future__ import annotations

import pytest

from tests.simulated.world.cluster import Cluster


@pytest.fixture
def cluster(single: Cluster) -> Cluster:
    return single
