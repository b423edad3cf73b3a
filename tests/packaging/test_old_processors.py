"""A host works on KVM's generic processor, which lacks x86-64-v2. QEMU emulates that processor for one program."""

from __future__ import annotations

import os
import platform
import subprocess
import sys
from pathlib import Path

import pytest

from lab import debian_packages
from lab.trees import SOURCE
from net.proxy.process import program_of

pytestmark = [
    pytest.mark.root,
    pytest.mark.release(seconds=45),
    pytest.mark.skipif(platform.machine() != "x86_64", reason="the programs of this machine are not for x86"),
]

LEADER = """
import numpy, bcrypt, grpc, re2, zstandard
from tests.daemon.cluster_model import ClusterModel, app_spec, service_spec
model = ClusterModel()
model.deploy(app_spec("shop", web=service_spec(3)))
model.settle()
print(len(model.serving()))
"""


def run_emulated(*command: str | Path) -> subprocess.CompletedProcess[str]:
    emulator = (
        debian_packages.unpack_packages("qemu", ["qemu-user-static"], with_libraries=False)
        / "usr/bin/qemu-x86_64-static"
    )
    # This variable makes NumPy skip its detection of the processor, and describes the real one.
    environment = {name: value for name, value in os.environ.items() if name != "OPENBLAS_CORETYPE"}
    return subprocess.run(
        [emulator, "-cpu", "kvm64", *command],
        cwd=SOURCE,
        env=environment,
        capture_output=True,
        text=True,
        timeout=100,
        check=False,
    )


def test_a_leader_places_tasks() -> None:
    done = run_emulated(sys.executable, "-c", LEADER)
    assert (done.returncode, done.stdout) == (0, "3\n"), done.stderr


def test_envoy_runs() -> None:
    done = run_emulated(program_of(""), "--version")
    assert done.returncode == 0, done.stderr
