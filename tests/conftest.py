"""Which tests may run beside each other. `./run test` has four processes: two with a shared cluster each, one for the
tests that need none, and one that begins with routes. Whichever is done takes the next module that stands alone."""

from __future__ import annotations

import gc
import os
import re
from collections.abc import Generator

import pytest
from hypothesis import HealthCheck, settings
from xdist.scheduler import LoadScopeScheduling

from raft.interpreter import YOUNG_OBJECTS_MAX

# The same examples each time, however slow the machine is; `--hypothesis-profile=default` looks at others.
settings.register_profile("repeatable", derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("repeatable")

os.environ["FAIRWAY_BUILDER"] = "buildah"  # a test never asks a Docker of this machine
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # or each of a thousand processes compiles what it imports

# Modules of tests/system; the first cluster has all others. The two should take equally long.
SECOND_CLUSTER = """
    churn compose_language isolation kinds logging migration placement precedence promises pulling reaching
    rollouts secrets sessions steady_traffic survival workloads
"""
OWN_CLUSTERS = "disaster garbage growth host_trouble life_of_a_cluster mixed_versions released_state upgrade"
ALONE = [*OWN_CLUSTERS.split(), "minutes"]  # that one only waits, on the cluster of any process
GROUPS = dict.fromkeys(SECOND_CLUSTER.split(), "second") | {name: name for name in ALONE}


def group(test: str) -> str:
    """The tests of one group run one after the other in one process."""
    if test.startswith(("tests/ingress/", "tests/volumes/")):  # each has its own lab
        return test.split("/")[1]
    if test.startswith(("tests/runtime/", "tests/torture/")):  # or one process would run on for minutes alone
        return test.split("/")[1]
    module = re.match(r"tests/system/[a-z]+_(\w+)\.py", test)
    return GROUPS.get(module[1], "first") if module else "parts"


def pytest_xdist_make_scheduler(config: pytest.Config, log: object) -> object:
    """As `--dist loadgroup`, whose marks have no effect under pytest 9.2, without a word."""
    scheduler = LoadScopeScheduling(config, log)
    scheduler._split_scope = group
    return scheduler


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Modules and tests live to the end: the garbage collector need not walk through them again and again."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.set_threshold(YOUNG_OBJECTS_MAX)
        gc.enable()
