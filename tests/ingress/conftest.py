"""One lab for all tests of this folder."""

from __future__ import annotations

import contextlib
import os

import pytest

from lab.cluster import Lab
from tests.ingress.edge import HOSTS, Edge
from tests.system.cluster import Cluster
from tests.system.conftest import keep_logs, make_lab


@pytest.fixture(scope="package")
def edge(tmp_path_factory):
    """FAIRWAY_TEST_LAB names a lab that is up already and stays up."""
    with contextlib.ExitStack() as stack:
        name = os.environ.get("FAIRWAY_TEST_LAB")
        lab = Lab.open(name) if name else stack.enter_context(make_lab(len(HOSTS)))
        yield Edge(Cluster(lab, tmp_path_factory.mktemp("edge")))
        keep_logs(lab)


@pytest.fixture(autouse=True)
def _steady(request):
    if "edge" in request.fixturenames:
        request.getfixturevalue("edge").cluster.wait_steady()
