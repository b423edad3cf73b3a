"""pytest's hooks for all tests: marks (tiers.py), processes (scheduling.py) and cleaning up (cleanup.py)."""

from __future__ import annotations

import atexit
import contextlib
import gc
import multiprocessing.util
import os
import signal
from collections.abc import Generator

import pytest
from hypothesis import HealthCheck, settings

from raft.interpreter import YOUNG_OBJECTS_MAX
from tests import cleanup, scheduling, tiers

pytest_plugins = ["tests.cpu_time", "tests.selection", "tests.time_limit", "tests.trio_threads"]

# The same examples each time, however slow the machine is; `--hypothesis-profile=default` looks at others.
settings.register_profile("repeatable", derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("repeatable")

for variable in ("SOCKET", "ADDRESS", "TOKEN", "CONTEXT", "TENANT", "LAB", "LOGIN", "ID_TOKEN", "ID_TOKEN_FILE"):
    os.environ.pop(f"FAIRWAY_{variable}", None)  # a test never reaches the cluster that the developer's shell uses
os.environ["FAIRWAY_BUILDER"] = "buildah"  # a test never asks a Docker of this machine
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # or each of a thousand processes compiles what it imports


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    tiers.enforce_marks()
    if not _is_worker(config):
        multiprocessing.util.get_temp_dir()  # outside the run's folder, since it removes its own even later
        stack = contextlib.ExitStack()
        atexit.register(stack.close)  # later than pytest's own clean-up: libraries remove temporary files at exit
        folder = stack.enter_context(cleanup.run_folder())
        config.option.basetemp = config.option.basetemp or folder / "pytest"


def pytest_sessionstart(session: pytest.Session) -> None:
    """SIGTERM and SIGHUP end a run as Ctrl-C does."""

    def interrupt(number: int, _frame: object) -> None:
        if os.getpid() != process_id:  # forked by a test
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)
        session.shouldstop = signal.Signals(number).name  # a test may catch the exception
        raise KeyboardInterrupt

    process_id = os.getpid()
    for number in (signal.SIGTERM, signal.SIGHUP):
        if not _is_worker(session.config) and signal.getsignal(number) == signal.SIG_DFL:
            signal.signal(number, interrupt)


def pytest_xdist_auto_num_workers(config: pytest.Config) -> int:
    alone = tiers.named_files(config) or config.option.capture == "no" or "FAIRWAY_TEST_LAB" in os.environ
    return 0 if alone else scheduling.process_count()


def pytest_xdist_make_scheduler(config: pytest.Config, log: object) -> object:
    return scheduling.Scheduler(config, log)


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


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if _is_worker(config):
        scheduling.put_in_order(items)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    with tiers.running(item):
        return (yield)


def _is_worker(config: pytest.Config) -> bool:
    return hasattr(config, "workerinput")
