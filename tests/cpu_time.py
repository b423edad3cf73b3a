"""A pytest plugin that measures the CPU time of each test, and prints the costliest modules of a run.

Elapsed time says little here, because tests wait for each other's processes. A test is charged for its own process,
for the children that have ended, and for the control groups of the labs that its process has opened.
"""

from __future__ import annotations

import json
import os
from collections import Counter
from collections.abc import Generator
from pathlib import Path
from typing import Any

import pytest

from lab import cgroups
from lab.cluster import Lab


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--costliest", type=int, default=0, metavar="N", help="print the N modules with the most CPU time")
    parser.addoption("--cpu-json", type=Path, metavar="FILE", help="write the CPU seconds of each test")


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("costliest") or config.getoption("cpu_json"):
        config.pluginmanager.register(Meter())
        config.pluginmanager.register(Summary())


class Meter:
    """Adds `cpu_s` to the last report of each test. xdist passes it on to the process that prints."""

    def __init__(self) -> None:
        self._open_labs: dict[str, float] = {}  # with their CPU seconds at the last reading
        self._labs_s = 0.0
        self._started_s = 0.0
        open_lab, remove_group = Lab.__init__, cgroups.remove

        def open_and_follow(lab: Lab, *arguments: Any) -> None:
            open_lab(lab, *arguments)
            group = cgroups.lab_group(lab.name)
            self._open_labs.setdefault(group, cgroups.cpu_seconds(group))

        def read_and_remove(group: str, *arguments: Any, **options: Any) -> list[str]:
            self._total_s()
            self._open_labs.pop(group, None)
            return remove_group(group, *arguments, **options)

        Lab.__init__ = open_and_follow
        cgroups.remove = read_and_remove

    def _total_s(self) -> float:
        for group, before_s in list(self._open_labs.items()):
            self._open_labs[group] = now_s = cgroups.cpu_seconds(group)
            self._labs_s += max(now_s - before_s, 0)
        return sum(os.times()[:4]) + self._labs_s

    def pytest_runtest_logstart(self) -> None:
        self._started_s = self._total_s()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        if report.when == "teardown":
            report.cpu_s = self._total_s() - self._started_s
        return report


class Summary:
    def __init__(self) -> None:
        self._seconds: dict[str, float] = {}

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if hasattr(report, "cpu_s"):
            self._seconds[report.nodeid] = round(report.cpu_s, 2)

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
        if hasattr(config, "workerinput") or not self._seconds:
            return
        if path := config.getoption("cpu_json"):
            path.write_text(json.dumps(self._seconds, indent=0))
        seconds, tests = Counter(), Counter()
        for test, cpu_s in self._seconds.items():
            module = test.partition("::")[0]
            seconds[module] += cpu_s
            tests[module] += 1
        terminalreporter.write_sep("-", f"CPU time: {seconds.total() / 60:.1f} minutes")
        for module, cpu_s in seconds.most_common(config.getoption("costliest")):
            terminalreporter.write_line(f"{cpu_s:7.1f} s {tests[module]:5} tests  {module}")
