"""Starting a program beside an open channel runs none of gRPC's fork handlers, which can crash or hang on macOS."""

from __future__ import annotations

import os
import subprocess
import sys

from lab.trees import SOURCE

# On Linux, subprocess avoids fork() and so the handlers. This command forks, as subprocess does on macOS.
# It observes only the parent, because the handlers can crash the child on Linux too.
COMMAND = """
import os, signal
from cli import main
from fairway import launch

def command():
    import grpc
    with grpc.insecure_channel("unix:absent.sock"):
        before = set(os.listdir("/proc/self/task"))
        child = os.fork()
        if not child:
            os._exit(0)
        os.kill(child, signal.SIGKILL)
        os.waitpid(child, 0)
        print(len(before - set(os.listdir("/proc/self/task"))))
    return 0

main.main = command
launch.fairway()
"""


def threads_ended_by_a_fork(**variables: str) -> int:
    """Counts the threads that gRPC's handlers end before a fork."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("GRPC_")}
    return int(
        subprocess.check_output([sys.executable, "-c", COMMAND], cwd=SOURCE, env=inherited | variables, timeout=60)
    )


def test_no_fork_handler_runs() -> None:
    assert threads_ended_by_a_fork(GRPC_ENABLE_FORK_SUPPORT="1"), "the handlers can be seen when they run"
    assert not threads_ended_by_a_fork()
