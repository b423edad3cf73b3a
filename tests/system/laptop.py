"""An operator's machine with a stand-in for `ssh`. tests/matrix/from_clone.py has real ssh and apt."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from lab.cluster import Lab
from lab.formation import wait_for_daemon
from tests.system.cluster import ROOT

# The daemons run already, so the installation has nothing to do but say at which address it was reached.
_SSH = """#!/bin/sh
[ "$1" != -G ] || exit
while [ "$1" != -- ]; do shift; done
case "$*" in *dial-stdio*) ;; *) echo "fairway-ssh-connection 192.0.2.1 50000 $2 22"; exit ;; esac
FAIRWAY_SOCKET={folder}/$2 exec {python} -m cli.main context dial-stdio
"""


class Laptop:
    def __init__(self, lab: Lab, folder: Path) -> None:
        self._lab, self._folder = lab, folder
        (folder / "ssh").write_text(_SSH.format(folder=folder, python=sys.executable))
        (folder / "ssh").chmod(0o755)
        for host in lab.hosts():
            wait_for_daemon(lab.socket(host), host, lambda: None)
            self.know(host, lab.address(host))

    def know(self, host: str, address: str) -> None:
        """Makes `ssh` to this address reach the host."""
        (self._folder / address).symlink_to(self._lab.socket(host))

    def type(self, *arguments: str, ok: bool = True) -> subprocess.CompletedProcess[str]:
        lab, folder = self._lab, self._folder
        variables = dict(os.environ, PATH=f"{folder}:{os.environ['PATH']}", FAIRWAY_CONFIG=str(folder / "laptop"))
        command = [sys.executable, "-m", "cli.main", *arguments]
        done = lab.run_in(lab.client(), command, env=variables, cwd=ROOT, check=False)
        assert (done.returncode == 0) == ok, done.stdout + done.stderr
        return done
