"""Wheels of made-up builds, and simulated hosts that install them."""

from __future__ import annotations

import contextlib
import hashlib
import sys
import zipfile
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from proto.maintenance_pb2 import Maintenance, MaintenanceHost
from spec.maintenance.runs import has_ended, hosts_in
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.host import Host
from tests.simulated.world.simulation import current_process

UPGRADE_HOST = str(Path(sys.executable).with_name("fairway-upgrade-host"))
DESCRIBE_INTERVAL_S = 1.0  # a real upgrade restarts the daemon, which describes the host at once
INSTALL_S = 3
BLOCKED_MS_MAX = 10_000


class Upgrades:
    """Stands in for `fairway-upgrade-host`. `installed` has host and version of each time that it has run."""

    def __init__(self, make_cluster: Callable[[], Cluster], monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr("daemon.agent.description.INTERVAL_S", DESCRIBE_INTERVAL_S)
        monkeypatch.setattr("daemon.operations.maintenance.steps.BLOCKED_MS_MAX", BLOCKED_MS_MAX)
        self.cluster = cluster = make_cluster()
        monkeypatch.setattr("daemon.agent.reports.fairway_version", self._version_of_caller)
        self.installed: list[tuple[str, str]] = []
        self.failing: set[str] = set()  # the hosts that go back
        self._monkeypatch = monkeypatch
        self._builds: dict[str, tuple[str, str]] = {}  # version and digest, by the file's SHA-256
        for host in cluster.hosts:
            commands = host.kernel.shell.commands
            commands[UPGRADE_HOST] = partial(self._install, host)
            commands["trap"] = lambda *_: 0

    def wheel(self, version: str, content: str = "") -> str:
        path = self.cluster.folder / f"build{content}" / f"fairway-{version}-py3-none-any.whl"
        path.parent.mkdir(exist_ok=True)
        listed = f"fairway/launch.py,sha256={version}{content},1\n"
        with zipfile.ZipFile(path, "w") as archive:
            archive.writestr(zipfile.ZipInfo(f"fairway-{version}.dist-info/RECORD"), listed)
        sha256 = hashlib.sha256(path.read_bytes()).hexdigest()
        Path(f"{path}.sha256").write_text(sha256)
        digest = hashlib.sha256(f"fairway/launch.py sha256={version}{content}\n".encode()).hexdigest()
        self._builds[sha256] = (version, digest)
        return str(path)

    def use_client(self, version: str, content: str = "") -> None:
        """Makes this the build that `fairway upgrade` installs without a file."""
        wheel = Path(self.wheel(version, content))
        self._monkeypatch.setattr("cli.commands.upgrade.own_wheel", lambda: contextlib.nullcontext(wheel))

    def install_by_hand(self, name: str, version: str) -> None:
        self._switch(self.cluster[name], Path(f"{self.wheel(version)}.sha256").read_text())
        self.wait_described()

    def wait_described(self) -> None:
        def described() -> bool:
            return self.versions() == {host.name: host.kernel.system.version for host in self.cluster.hosts}

        self.cluster.wait_stored(described, "the cluster knows the hosts' versions", 90)

    def versions(self) -> dict[str, str]:
        return {host.name: self.cluster.node(host).description.fairway_version for host in self.cluster.hosts}

    def runs(self) -> list[Maintenance]:
        return sorted(self.cluster.store.table(Maintenance), key=lambda run: run.number)

    def open_runs(self) -> list[str]:
        return [run.meta.name for run in self.runs() if not has_ended(run)]

    def wait_paused(self) -> None:
        def paused() -> bool:
            run = self.runs()[-1]
            return run.state == Maintenance.STATE_PAUSED and not hosts_in(run, MaintenanceHost.STATE_RUNNING)

        self.cluster.wait_stored(paused, "the run has paused", 200)

    def _version_of_caller(self) -> str:
        return next(host.kernel.system.version for host in self.cluster.hosts if host.process is current_process())

    def _install(self, host: Host, _file: str, option: str) -> int:
        sha256 = option.removeprefix("--sha256=")
        self.installed.append((host.name, self._builds[sha256][0]))
        failed = host.name in self.failing
        if not failed:
            self._switch(host, sha256)
        host.kernel.shell.running[-1].continue_with(f"sleep {INSTALL_S}; exit {int(failed)}")
        return 0

    def _switch(self, host: Host, sha256: str) -> None:
        host.kernel.system.version, host.kernel.system.build = self._builds[sha256]
