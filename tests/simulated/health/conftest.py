"""Small clusters with an image and the receiver `chat`."""

import pytest

from tests.simulated.receivers import create


@pytest.fixture
def make(make_cluster, receivers):
    def made(hosts=1, workers=0):
        cluster = make_cluster(hosts=hosts, workers=workers)
        cluster.load_image()
        create(cluster, "chat")
        return cluster

    return made
