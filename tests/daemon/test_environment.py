"""The daemon adds no environment variable once it has threads: setenv(3) frees what getenv(3) in another one reads."""

import os
import subprocess
import sys

LOAD_THE_REST = """
import importlib, pkgutil, sys
import daemon.main

sys.addaudithook(lambda event, arguments: event == "os.putenv" and print(arguments[0].decode()))
for name in ("daemon", "net", "raft", "runtime", "spec", "storage"):
    for module in pkgutil.walk_packages(importlib.import_module(name).__path__, f"{name}."):
        if not module.name.endswith("__main__"):
            importlib.import_module(module.name)
assert "numpy" in sys.modules
"""


def test_no_module_that_is_loaded_later_sets_a_variable():
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("OPENBLAS_", "GOTOBLAS_"))}
    done = subprocess.run(
        [sys.executable, "-c", LOAD_THE_REST], env=environment, capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stdout) == (0, ""), done.stderr
