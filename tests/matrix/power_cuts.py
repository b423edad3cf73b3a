"""A power cut at each step of an upgrade from a release leaves a host that works, and the same command finishes it.

`STEPS=trial,dpkg-unpack` chooses some steps. All processes of the host die and /run is lost, but its disk keeps the
writes that were not synced.
"""

from __future__ import annotations

import contextlib
import os
import secrets
import shlex
import subprocess
import sys
import time
import zipfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from cli.shipping.own_wheel import own_wheel, version_of
from connection.transport.addresses import SOCKET_DEFAULT
from daemon.operations.upgrade.versions import FOLDER
from lab.cluster import Lab
from lab.trees import SOURCE, WHEELS
from proto.rules.levels import FEATURE_LEVEL
from tests.matrix import builds
from tests.matrix.booted import APT, STEP_SECONDS_MAX, Booted
from tests.matrix.laptop import LOCKED_WHEELS
from tests.matrix.versions import versions
from tests.matrix.walk import OUR_PORT

POLL_S = 0.05
PIP_LOG = "/var/log/pip.log"
# What a host's shell sees during each step. NEW stands for the new version.
BEFORE_THE_SWITCH = {
    "fetch": "test -e /var/lib/fairway/upgrade.deb",
    "build": "test -d /var/lib/fairway-build/work/wheels",
    "unpack": f"test -d {FOLDER}/.[!.]*/usr",
    "trial": "grep -qF /NEW- /run/fairwayd.started && fairway status",
}
AFTER_THE_SWITCH = {
    "switch": f"readlink {FOLDER}/current | grep -qF /NEW-",
    "dpkg-unpack": "test -e /usr/lib/fairway/build/build.json.dpkg-new",
    "dpkg-configure": "pgrep -f 'info/fairway[.]postinst'",
    "end": "dpkg-query -W -f '${Version} ${db:Status-Status}' fairway | grep -qxF 'NEW installed'",
}
STEPS = BEFORE_THE_SWITCH | AFTER_THE_SWITCH


class Upgrade:
    """Runs `fairway upgrade` with an installed client of this source tree."""

    def __init__(self, hosts: Booted, folder: Path) -> None:
        self._hosts = hosts
        self._client = folder / "client"
        self._log = folder / "upgrade.log"
        with own_wheel() as wheel, zipfile.ZipFile(wheel) as archive:
            archive.extractall(self._client)
            self.version = version_of(wheel)

    @contextlib.contextmanager
    def running(self) -> Iterator[subprocess.Popen[bytes]]:
        code = "from fairway import launch; raise SystemExit(launch.fairway())"
        root = self._hosts.lab.host_namespace("host-1").parents[1] / "root"  # in /proc, of the host's first process
        command = [sys.executable, "-c", code, "--socket", f"{root}{SOCKET_DEFAULT}", "upgrade"]
        with (
            self._log.open("w") as log,
            subprocess.Popen(command, cwd=self._client, stdin=subprocess.DEVNULL, stdout=log, stderr=log) as process,
        ):
            try:
                yield process
            finally:
                process.kill()

    def said(self) -> str:
        return self._log.read_text()

    def finish(self) -> str:
        with self.running() as process:
            assert process.wait(STEP_SECONDS_MAX * len(self._hosts.hosts)) == 0, self.said()
        return self.said()

    def cut_power_at(self, step: str, candidates: Sequence[str]) -> str:
        """Runs the command until one of these hosts reaches the step, cuts that host's power, and returns its name."""
        lab = self._hosts.lab
        script = f"until {{ {STEPS[step].replace('NEW', self.version)}; }} >/dev/null 2>&1; do sleep {POLL_S}; done"
        deadline_s = time.monotonic() + STEP_SECONDS_MAX
        with contextlib.ExitStack() as stack:
            watchers = {host: stack.enter_context(_watching(lab, host, script)) for host in candidates}
            process = stack.enter_context(self.running())
            while not (reached := [host for host, watcher in watchers.items() if watcher.poll() == 0]):
                assert process.poll() is None and time.monotonic() < deadline_s, f"before {step}:\n{self.said()}"
                time.sleep(POLL_S)
            lab.kill(reached[0])
        return reached[0]


@contextlib.contextmanager
def _watching(lab: Lab, host: str, script: str) -> Iterator[subprocess.Popen[bytes]]:
    """Runs the script on the host until it ends, or the block does."""
    command = ["sh", "-c", f"exec 3<&0; (read -r _ <&3; kill $$) 2>/dev/null & {script}; kill $!"]
    with lab.popen(host, command, stdin=subprocess.PIPE) as watcher:
        yield watcher


def run(version: str, host_count: int, folder: Path) -> dict[str, str]:
    chosen = os.environ.get("STEPS", ",".join(STEPS)).split(",")
    assert set(chosen) <= set(STEPS), f"the steps are {', '.join(STEPS)}"
    old = builds.released_package(version)
    with Lab.make(f"p{secrets.token_hex(3)}", host_count, debian="12", systemd=True, progress=print) as lab:
        lab.client()
        hosts = Booted(lab, folder)
        _install(hosts, old)
        upgrade = Upgrade(hosts, folder)
        cuts: dict[str, str] = {}  # the host, by step
        switched: list[str] = []
        for step in (step for step in STEPS if step in chosen):
            # Once it has switched, a host runs the new version's upgrade. The release's own is the one to test.
            candidates = [host for host in hosts.hosts if host not in switched] or switched[-1:]
            host = cuts[step] = upgrade.cut_power_at(step, candidates)
            switched += [host] if step in AFTER_THE_SWITCH else []
            lab.start(host)
            # A host that had not begun to install goes on by itself, under the cordon that the release has set.
            # If it is the only one, its tasks wait for that.
            serves = step != "fetch" or host_count > 1
            _check_that_it_works(hosts, host, upgrade.version if host in switched else version, serves=serves)
            print(f"  power cut on {host} at {step}: it works", flush=True)
        print(upgrade.finish(), flush=True)
        assert "No host needs it." in upgrade.finish()
        assert [run["state"] for run in hosts.json("maintenance ls")] == ["done"]
        hosts.wait(lambda: hosts.json("status")["cluster"]["feature_level"] == FEATURE_LEVEL, "the level rises")
        hosts.wait_whole()
        for host in hosts.hosts:
            _check_that_it_works(hosts, host, upgrade.version)
            _check_that_it_is_complete(hosts, host, upgrade.version)
            builds_begun = int(hosts.shell(host, f"grep -c 'Successfully installed' {PIP_LOG}"))
            assert builds_begun == 1 + (cuts.get("build") == host), (host, builds_begun)
        return versions(lab, "host-1", "runc")


def _install(hosts: Booted, package: Path) -> None:
    """Forms a cluster of the release. Folders with the locked libraries stand in for PyPI."""
    folders = subprocess.check_output([sys.executable, "-c", LOCKED_WHEELS], cwd=SOURCE / "packaging", text=True)
    settings = f"[global]\nno-index = true\nlog = {PIP_LOG}\nfind-links = {' '.join([WHEELS, *folders.split()])}\n"
    linger = 'DPkg::Post-Invoke {"sleep 2";};'  # the last step would be too short to hit
    hosts.wait_booted()
    for host in hosts.hosts:
        hosts.shell(host, f"{APT} install {package}")
        hosts.shell(host, f"printf %s {shlex.quote(settings)} >/etc/pip.conf")
        hosts.shell(host, f"echo {shlex.quote(linger)} >/etc/apt/apt.conf.d/linger")
    hosts.form_cluster()


def _check_that_it_works(hosts: Booted, host: str, version: str, *, serves: bool = True) -> None:
    hosts.wait(lambda: all(map(hosts.is_ready, hosts.hosts)), "all hosts are ready")
    hosts.wait(lambda: hosts.node(host)["description"]["fairway_version"] == version, f"{host} runs {version}")
    if serves:
        hosts.wait(lambda: "hello" in hosts.fetch(host, OUR_PORT), f"{host} serves the app")


def _check_that_it_is_complete(hosts: Booted, host: str, version: str) -> None:
    assert hosts.shell(host, "dpkg-query -W -f '${Version} ${db:Status-Status}' fairway") == f"{version} installed"
    assert not (said := hosts.shell(host, "dpkg --audit; dpkg -V fairway; apt-get -qq check")), said
    kept = hosts.shell(host, f"ls -A {FOLDER}").split()
    assert len(kept) == 4 and {"current", "lock"} < set(kept), kept  # and this build and the one before
    assert not (left := hosts.shell(host, "ls -d /var/lib/fairway-build /var/lib/fairway/upgrade.deb; true")), left
