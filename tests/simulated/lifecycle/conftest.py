"""Fixtures for the tests of what a program sees from its start to its stop."""

from __future__ import annotations

import pytest


@pytest.fixture
def one(make_cluster):
    cluster = make_cluster(hosts=1)
    cluster.load_image()
    return cluster
