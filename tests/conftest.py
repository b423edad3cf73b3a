"""Which tests may run beside each other. `./run test` has four processes. Two begin with a shared cluster each;
whichever is done takes the next group of ORDER, and in the end the modules that are in none."""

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
# `minutes` takes the shared cluster of any process, which stays up until a test of another folder follows.
ALONE = "disaster growth mixed_versions released_state life_of_a_cluster host_trouble upgrade garbage minutes"
GROUPS = dict.fromkeys(SECOND_CLUSTER.split(), "second") | {name: name for name in ALONE.split()}
# These folders of tests/ keep one process away from clusters, so that at most three labs run at once.
PARTS = ("cli", "daemon", "lab", "net", "packaging")
ORDER = f"first second parts ingress runtime volumes torture {ALONE}".split()


def group(test: str) -> str:
    """The tests of one group run one after the other in one process."""
    if module := re.match(r"tests/system/[a-z]+_(\w+)\.py", test):
        return GROUPS.get(module[1], "first")
    folder = test.split("/")[1]
    if folder in PARTS:
        return "parts"
    return folder if folder in ORDER else test.partition("::")[0]


class Scheduler(LoadScopeScheduling):
    """As `--dist loadgroup`, whose marks have no effect under pytest 9.2, without a word."""

    _split_scope = staticmethod(group)

    def _assign_work_unit(self, node: object) -> None:
        if waiting := [name for name in ORDER if name in self.workqueue]:
            self.workqueue.move_to_end(waiting[0], last=False)
        super()._assign_work_unit(node)


def pytest_xdist_make_scheduler(config: pytest.Config, log: object) -> object:
    return Scheduler(config, log)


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
