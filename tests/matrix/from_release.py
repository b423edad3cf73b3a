"""Hosts that run an earlier release under systemd take the output of `./run package`, while their tasks serve."""

from __future__ import annotations

import secrets
import subprocess
from pathlib import Path

from lab.cluster import Lab
from lab.trees import PROGRAMS
from proto.rules.levels import FEATURE_LEVEL
from tests.matrix import builds
from tests.matrix.booted import APT, STEP_SECONDS_MAX, Booted
from tests.matrix.versions import versions


def run(version: str, folder: Path) -> dict[str, str]:
    """Upgrades one host with this version's client, and the others with the client of their own release."""
    old, new = builds.released_package(version), builds.unchanged_package()
    wanted = subprocess.check_output(["dpkg-deb", "--field", new, "Version"], text=True, timeout=60).strip()
    with Lab.make(f"u{secrets.token_hex(3)}", 3, debian="12", systemd=True, progress=print) as lab:
        lab.client()
        hosts = Booted(lab, folder)
        hosts.wait_booted()
        for host in hosts.hosts:
            hosts.shell(host, f"{APT} install {old}")
        hosts.form_cluster()
        assert hosts.versions() == {version}
        with hosts.unharmed(f"upgrade from {version} with {new.name} ({new.stat().st_size / 2**20:.1f} MiB)"):
            hosts.shell("host-1", f"{PROGRAMS}/fairway upgrade {new} --hosts host-3", STEP_SECONDS_MAX)
            hosts.shell("host-1", f"/usr/bin/fairway upgrade {new} --hosts host-1,host-2", STEP_SECONDS_MAX)
            hosts.wait(lambda: hosts.json("status")["cluster"]["feature_level"] == FEATURE_LEVEL, "the level rises")
        assert hosts.versions() == {wanted}
        for host in hosts.hosts:
            assert hosts.shell(host, "dpkg-query -W fairway").split()[1] == wanted
            assert not hosts.shell(host, "dpkg -V fairway")
        return versions(lab, "host-1", "runc")
