"""Launches Fairway's commands, from the source tree or from an installed wheel.

Modules import each other by the names of their folders (`from net import ...`). A wheel has these folders inside this
package, where their names clash with no other distribution. So this package's own folder goes first on the search path.
"""

from __future__ import annotations

import gc
import importlib
import os
import sys

FOLDER = os.path.dirname(os.path.abspath(__file__))  # noqa: PTH100, PTH120 importing pathlib would slow every command
YOUNG_OBJECTS_MAX = 100_000  # the GC threshold; with Python's 700, collections take a tenth of import time


def fairway() -> int:
    return _run("cli.main", "program")


def fairwayd() -> int:
    return _run("daemon.main")


def fairway_upgrade_host() -> int:
    return _run("daemon.upgrade.main")


def _run(module: str, function: str = "main") -> int:
    if os.path.isdir(os.path.join(FOLDER, "cli")):  # noqa: PTH112, PTH118 else the source tree is on the path already
        sys.path.insert(0, FOLDER)
    gc.set_threshold(YOUNG_OBJECTS_MAX)
    code = getattr(importlib.import_module(module), function)()
    assert isinstance(code, int)
    return code
