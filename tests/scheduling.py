"""Which process runs which module. Two processes run labs; the others run everything else meanwhile."""

from __future__ import annotations

import functools
import os
import re
from pathlib import Path

import pytest
from xdist.scheduler import LoadFileScheduling
from xdist.workermanage import WorkerController

from tests import tiers

LABS_MAX = 2
PROCESSES_MAX = 8
SHARED_LABS = ("edge", "cluster")  # fixtures that stay up until their process leaves the folder


def process_count() -> int:
    """Beside labs, one core is left to them: their daemons take a silence of 3 s for a failure."""
    cores = len(os.sched_getaffinity(0))
    return min(LABS_MAX + max(cores - 1, 1), PROCESSES_MAX)


def put_in_order(items: list[pytest.Item]) -> None:
    """Modules with a test that takes minutes come first, and then the long random runs, so that the run does not end
    with one. Shared labs come last, so that none stays up beside the lab of a later module."""
    rank = {item.path: tiers.scaled(0.0, -1.0) for item in items if hasattr(item.module, "scaled")}
    rank |= {item.path: -seconds for item in sorted(items, key=tiers.stated_s) if (seconds := tiers.stated_s(item))}
    rank |= {
        item.path: position
        for position, fixture in enumerate(SHARED_LABS, 1)
        for item in items
        if fixture in item.fixturenames and "lab" in tiers.marks(item)
    }
    items.sort(key=lambda item: rank.get(item.path, 0))


@functools.cache
def _has_lab_tests(module: Path) -> bool:
    """By its text: the process that schedules collects nothing, so it sees no marks."""
    marked = re.search(r"^(@|pytestmark = .*|.*marks=)pytest\.mark\.lab\b", module.read_text(), re.MULTILINE)
    return tiers.PRIVILEGED and marked is not None


class Scheduler(LoadFileScheduling):
    """Hands out whole modules, in the order of collection. The tests of a simulated trial go out one by one."""

    def _split_scope(self, nodeid: str) -> str:
        return nodeid if re.match(r"tests/simulated/(\w+/)*trial_", nodeid) else super()._split_scope(nodeid)

    def _assign_work_unit(self, node: WorkerController) -> None:
        labs = [each for each in self.workqueue if _has_lab_tests(self.config.rootpath / each.partition("::")[0])]
        others = [module for module in self.workqueue if module not in labs]
        allowed = labs + others if node in self._lab_nodes else others
        if allowed:
            self.workqueue.move_to_end(allowed[0], last=False)
            super()._assign_work_unit(node)
        else:
            node.shutdown()

    @functools.cached_property
    def _lab_nodes(self) -> list[WorkerController]:
        return self.nodes[:LABS_MAX]
