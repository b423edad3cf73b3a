"""From a Git URL to a cluster with two commands, and to the next version with two more."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from pathlib import Path

from lab.trees import SOURCE
from tests.matrix import like_ubuntu
from tests.matrix.booted import STEP_SECONDS_MAX
from tests.matrix.laptop import laptop_and_servers
from tests.matrix.versions import versions

NEXT = "90.1"


def run(debian: str, folder: Path) -> dict[str, str]:
    clone = folder / "clone"
    _run("git", "clone", "-q", SOURCE, clone)
    _run(sys.executable, "-m", "venv", "--without-pip", folder / "client")
    _install(folder, clone)
    with laptop_and_servers(debian, folder, folder) as laptop:
        laptop.offer_libraries()
        if debian == like_ubuntu.RELEASE:
            like_ubuntu.prepare(laptop.servers)
        init = "fairway init root@host-1 anna@host-2 root@host-3 --label disk=ssd"
        print(said := laptop.type(init), flush=True)
        assert "The cluster is strict" in said and "root@host-3 joined as a voter" in said
        assert "root@host-3 is already in the cluster" in laptop.type(init)
        laptop.servers.wait_whole()
        assert len(json.loads(laptop.type("fairway status -o json"))["voters"]) == 3
        assert "ssd" in laptop.type("fairway host show host-2")
        if debian == like_ubuntu.RELEASE:
            like_ubuntu.disturb(laptop.servers)

        settings = clone / "setup.cfg"
        settings.write_text(re.sub(r"(?m)^version = .*", f"version = {NEXT}", settings.read_text()))
        _run("git", "-C", clone, "-c", "user.name=t", "-c", "user.email=t@localhost", "commit", "-qam", NEXT)
        _install(folder, clone)
        print(laptop.type("fairway upgrade"), flush=True)
        assert laptop.servers.versions() == {NEXT}
        for host in laptop.servers.hosts:
            assert laptop.servers.shell(host, "dpkg-query -W -f '${Version}' fairway") == NEXT
            laptop.servers.shell(host, "! ls -d /var/lib/fairway-build /var/lib/fairway-install.* 2>/dev/null | grep .")
        return versions(laptop.lab, "host-1", "runc")


def _install(folder: Path, clone: Path) -> None:
    """As pipx does."""
    pip = [sys.executable, "-m", "pip", "-qq", "--python", folder / "client/bin/python"]
    _run(*pip, "install", "--no-compile", f"git+file://{clone}")


def _run(*command: str | Path) -> None:
    subprocess.run(command, check=True, timeout=STEP_SECONDS_MAX)
