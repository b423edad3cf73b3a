"""The Debian package on three hosts that systemd boots: from installation to purge, under 100 requests a second."""

from __future__ import annotations

import contextlib
import json
import secrets
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from lab import images
from lab.cluster import Lab
from lab.trees import SOURCE
from proto.rules.levels import FEATURE_LEVEL
from tests.matrix import builds
from tests.matrix.versions import versions
from tests.matrix.walk import COPY, INSTALL, OUR_PORT, Servers
from tests.system.cluster import Cluster, steady_load

POOL = Path("/var/lib/fairway/volumes")
APT = "DEBIAN_FRONTEND=noninteractive apt-get -y --no-install-recommends"
STEP_SECONDS_MAX = 600
DRAIN_SECONDS_MAX = 40  # longer than the unit's limits for stop and watchdog
LIMIT_BYTES = 64 << 20
APP = f"""
name: site
services:
  web:
    image: static-web:1
    ports: ["{OUR_PORT}:8000"]
    init: true
    healthcheck: {{test: [CMD, "true"], interval: 2s}}
    deploy: {{replicas: 6}}
    x-fairway: {{http: {{port: 8000, routes: [{{path: /}}]}}}}
"""
PINNED = """
name: pinned
services:
  pinned:
    image: static-web:1
    init: true
    deploy: {placement: {constraints: ["node.hostname == host-3"]}}
"""
COPIED = """
name: copied
services:
  db: {image: "static-web:1", entrypoint: [sleep, 7d], init: true, volumes: ["data:/data"]}
volumes:
  data: {driver: image, x-fairway: {size: 300m, copies: 1}}
"""


class Booted(Servers):
    """Operators and requests go to host-1."""

    def __init__(self, lab: Lab, folder: Path) -> None:
        super().__init__(lab)
        self._cluster = Cluster(lab, folder)

    def json(self, command: str) -> Any:
        return json.loads(self.shell("host-1", f"fairway {command} -o json"))

    def node(self, host: str) -> dict[str, Any]:
        return dict(self.json(f"node show {host}")["node"])

    def versions(self) -> set[str]:
        return {view["node"]["description"]["fairway_version"] for view in self.json("node ls")}

    def wait_booted(self) -> None:
        for host in self.hosts:
            self.wait(lambda host=host: self.unit(host, "containerd", "ActiveState") == "active", f"{host} has booted")

    def form_cluster(self) -> None:
        """Joins the hosts and deploys APP, with commands that earlier releases have too."""
        self.join_all()
        self.shell("host-1", f"fairway image load {images.build('static-web')}")
        self.deploy(APP)

    def join_all(self) -> None:
        first = self.lab.address("host-1")
        self.shell("host-1", f"fairway init --address {first}")
        token = self.shell("host-1", "fairway token create -q --role voter").strip()
        for host in self.hosts[1:]:
            self.shell(host, f"fairway join {first} --token {token}")
        self.wait_whole()

    def wait_whole(self) -> None:
        for host in self.hosts:
            self.wait(lambda host=host: self._works(host), f"{host} works")

    def _works(self, host: str) -> bool:
        return self.is_ready(host) and self.node(host)["availability"] == "active"

    def is_ready(self, host: str) -> bool:
        own = json.loads(self.shell(host, "fairway status -o json"))["host"]
        return not own["not_working"] and self.node(host)["state"] == "ready"

    def unit(self, host: str, name: str, key: str) -> str:
        return self.shell(host, f"systemctl show --value -p {key} {name}").strip()

    def processes(self) -> list[list[str]]:
        return [sorted(self.shell(host, "ctr -n fairway tasks ls").splitlines()[1:]) for host in self.hosts]

    def deploy(self, text: str) -> None:
        self.lab.run_in("host-1", ["fairway", "deploy", "-", "--timeout", "50s"], input=text)

    def fails(self, host: str, line: str, words: str) -> None:
        done = self.lab.run_in(host, ["bash", "-c", f"{line} 2>&1"], check=False, timeout_seconds=STEP_SECONDS_MAX)
        assert done.returncode != 0 and words in done.stdout, done.stdout
        print("   ", [each.strip() for each in done.stdout.splitlines() if words in each][-1])

    def power_off(self, host: str) -> None:
        self.lab.run_in(host, ["systemctl", "start", "--no-block", "poweroff.target"], check=False)
        self.wait(lambda: not self.lab.is_on(host), f"{host} is off")

    @contextlib.contextmanager
    def unharmed(self, step: str, *, moves: bool = False) -> Iterator[None]:
        before, began = self.processes(), time.monotonic()
        url = f"http://{self.lab.address('host-1')}:{OUR_PORT}/"
        with steady_load(self._cluster, url) as finish:
            yield
            self.wait_whole()
            result = finish()
        assert result["sent"] and not result["failed"], (step, result["reasons"])
        assert moves or self.processes() == before, (step, before, self.processes())
        self.wait(lambda: all("hello" in self.fetch(host, 80) for host in self.hosts), "each host serves the route")
        same = "" if moves else f", the same {sum(map(len, before))} container processes"
        print(f"  {step}: {time.monotonic() - began:.0f} s, 0 of {result['sent']} requests failed{same}", flush=True)


def run(release: str, folder: Path) -> dict[str, str]:
    """Returns the hosts' versions."""
    for name in builds.BUILDS:
        builds.package(name)
    with Lab.make(f"b{secrets.token_hex(3)}", 3, debian=release, systemd=True, progress=print) as lab:
        lab.client()
        hosts = Booted(lab, folder)
        for step in STEPS:
            step(hosts)
        return versions(lab, "host-1", "runc")


def install(hosts: Booted) -> None:
    """host-3 gets Fairway by install.sh."""
    hosts.wait_booted()
    for host in ("host-1", "host-2"):
        hosts.shell(host, f"{APT} install {builds.package('first')}")
    copy = f"mkdir {COPY} && tar -C {SOURCE} --exclude='./.*' --exclude=./dist -c . | tar -C {COPY} -x"
    hosts.shell("host-3", f"{copy} && : >/etc/apt/sources.list && {' '.join(INSTALL)} && rm -r {COPY}")
    assert not (said := hosts.shell("host-1", "systemd-analyze verify fairwayd.service 2>&1; dpkg -V fairway")), said
    print("  verify is clean;", hosts.shell("host-1", "systemd-analyze security fairwayd | tail -1").strip())
    hosts.shell("host-1", "setpriv --reuid=65534 fairway --help")
    hosts.form_cluster()
    with hosts.unharmed("upgrade of a host of install.sh, then the package in its place"):
        hosts.shell("host-1", f"fairway upgrade {builds.package('first')} --hosts host-3")
        hosts.shell("host-3", f"{APT} install {builds.package('first')} && rm -r /opt/fairway")


def fence(hosts: Booted) -> None:
    """It is a unit of its own, which systemd starts again, and works while all of fairwayd's unit is stopped."""
    for host in hosts.hosts:  # these hosts have a /dev of their own
        hosts.shell(host, "mknod /dev/loop-control c 10 237; for n in $(seq 0 99); do mknod /dev/loop$n b 7 $n; done")
        hosts.wait(lambda host=host: hosts.node(host)["description"]["storage"]["file_systems"], "it has loop devices")
    hosts.deploy(COPIED)
    hosts.shell("host-1", "fairway volume move copied/data host-2")
    hosts.wait(lambda: "sleep 7d" in hosts.shell("host-2", "ps -eo args"), "the task runs on host-2")
    hosts.wait(lambda: any(each["taken_unix_ms"] for each in hosts.json("volume ls")[0]["copies"]), "it has a copy")
    hosts.shell("host-2", "systemctl kill -s STOP fairwayd && systemctl kill -s KILL 'fairway-fence-*'")
    hosts.wait(lambda: hosts.json("volume ls")[0]["failover"], "the copy takes over")
    assert "sleep 7d" not in hosts.shell("host-2", "ps -eo args")
    assert "fairway-volumes/" not in hosts.shell("host-2", "cat /proc/mounts")
    hosts.shell("host-2", "systemctl kill -s CONT fairwayd")
    hosts.wait_whole()
    hosts.wait(lambda: hosts.shell("host-1", "fairway exec copied/db -- ls -d /data"), "the task runs again")
    hosts.shell("host-1", "fairway rm copied --volumes")
    hosts.shell("host-1", "fairway volume rm --force $(fairway volume ls -q | grep @lost)")
    hosts.wait(lambda: not hosts.json("volume ls"), "the volumes are gone")
    print("  the fence ended a task while fairwayd was stopped")


def restart(hosts: Booted) -> None:
    with hosts.unharmed("apt-get install --reinstall containerd"):
        for host in hosts.hosts:
            before = hosts.unit(host, "containerd", "MainPID")
            # The lab has no mirror.
            hosts.shell(host, f"{APT} install --reinstall /var/cache/apt/archives/containerd_*.deb")
            assert hosts.unit(host, "containerd", "MainPID") != before
    with hosts.unharmed("systemctl restart fairwayd"):
        hosts.shell("host-2", "systemctl restart fairwayd")
    assert "Last stop" not in hosts.shell("host-1", "fairway host show host-2")


def keep_limits(hosts: Booted) -> None:
    """The control groups of tasks lie beside systemd's units, which must leave them alone."""
    hosts.deploy(f"{PINNED}    mem_limit: {LIMIT_BYTES}\n")
    read = "cd /sys/fs/cgroup; cat memory.max || cat memory/memory.limit_in_bytes"
    for action in ("daemon-reload", "daemon-reexec", "restart containerd", "restart fairwayd"):
        hosts.shell("host-3", f"systemctl {action}")
        hosts.wait_whole()
        assert int(hosts.shell("host-3", f"fairway exec pinned/pinned -- sh -c '{read}' 2>/dev/null")) == LIMIT_BYTES
    hosts.shell("host-1", "fairway rm pinned")
    hosts.wait(lambda: len(hosts.json("ls")) == 1, "the app is gone")
    print("  a task keeps its memory limit while systemd reloads and the daemons restart")


def go_back(hosts: Booted) -> None:
    for name, path, words in (
        ("damaged", builds.damaged(), "is damaged"),
        ("crashing", builds.package("crashing"), "runs again"),
        ("hanging", builds.package("hanging"), "runs again"),
    ):
        with hosts.unharmed(f"upgrade to a {name} build"):
            hosts.fails("host-1", f"fairway upgrade {path}", words)
            hosts.shell("host-1", "fairway maintenance abort")
        assert hosts.versions() == {"90.1"}
    with hosts.unharmed("apt-get install of a crashing build, then of the one before"):
        hosts.fails("host-2", f"{APT} install {builds.package('crashing')}", "runs again")
        hosts.shell("host-2", f"{APT} install --allow-downgrades {builds.package('first')}")


def upgrade(hosts: Booted) -> None:
    key = f'"$(openssl pkey -in {builds.folder()}/key.pem -pubout)"'
    hosts.shell("host-1", f"fairway signer create release --key={key}")
    hosts.fails("host-1", f"fairway upgrade {builds.damaged()}", "must have signed")
    with hosts.unharmed("upgrade"):
        hosts.shell("host-1", f"fairway upgrade {builds.package('second')}")
    assert hosts.versions() == {"90.2"}
    assert all(hosts.shell(host, "dpkg-query -W fairway").split()[1] == "90.2" for host in hosts.hosts)
    with hosts.unharmed("downgrade"):
        hosts.shell("host-1", f"fairway maintenance run --upgrade-fairway {builds.package('first')}")
    assert hosts.versions() == {"90.1"}


def raise_level(hosts: Booted) -> None:
    with hosts.unharmed("upgrade to a higher feature level, with a last host that hangs at first"):
        hosts.shell("host-1", f"fairway upgrade {builds.package('next-level')} --hosts host-1,host-2")
        hosts.fails("host-1", f"fairway upgrade {builds.package('hanging')} --hosts host-3", "runs again")
        hosts.shell("host-1", "fairway maintenance abort")
        hosts.shell("host-3", f"{APT} install {builds.package('next-level')}")
        hosts.wait(lambda: hosts.json("status")["host"]["cluster_feature_level"] > FEATURE_LEVEL, "the level rises")
        hosts.fails("host-1", f"fairway upgrade {builds.package('first')}", "knows feature level")
        hosts.shell("host-1", "fairway maintenance abort")


def reboot(hosts: Booted) -> None:
    with hosts.unharmed("maintenance run with a reboot", moves=True):
        hosts.shell("host-1", "fairway maintenance run --hosts host-2 --command true --reboot -d")
        hosts.wait(lambda: not hosts.lab.is_on("host-2"), "it is off")
        hosts.lab.start("host-2")
        hosts.shell("host-1", "fairway maintenance show --follow")


def shut_down(hosts: Booted) -> None:
    setting = f"sed -i '/^.host.$/a shutdown_drain_ms_max = {DRAIN_SECONDS_MAX * 1000}' /etc/fairway/fairwayd.toml"
    with hosts.unharmed("restart with drain on shutdown set"):
        hosts.shell("host-3", f"{setting} && systemctl restart fairwayd")
    for stuck in (False, True):
        if stuck:
            hosts.deploy(PINNED)
        assert hosts.processes()[2]
        with hosts.unharmed(f"shutdown and boot{', with a task that cannot move' if stuck else ''}", moves=True):
            began = time.monotonic()
            hosts.power_off("host-3")
            assert (time.monotonic() - began > DRAIN_SECONDS_MAX) == stuck
            hosts.wait(lambda: hosts.node("host-3")["state_message"] == "it was shut down", "the cluster knows why")
            hosts.lab.start("host-3")
        assert "Last stop" not in hosts.shell("host-1", "fairway host show host-3")


def crash(hosts: Booted) -> None:
    with hosts.unharmed("kill by the watchdog", moves=True):
        hosts.shell("host-2", f"kill -STOP {int(hosts.unit('host-2', 'fairwayd', 'MainPID')) or ''}")
        hosts.wait(lambda: "crashed" in hosts.shell("host-1", "fairway host show host-2"), "it is started again")
    hosts.shell("host-2", "journalctl -u fairwayd -n 150 | grep -q 'Watchdog timeout'")
    path = builds.package("hanging")
    hosts.shell("host-3", f"systemd-run fairway-upgrade-host {path} --sha256 $(cut -c1-64 {path}.sha256)")
    hosts.wait(lambda: "/90.4-" in hosts.shell("host-3", "cat /run/fairwayd.started"), "the build is on trial")
    hosts.wait(lambda: "90.4" in hosts.versions(), "it has started")
    hosts.lab.kill("host-3")
    hosts.lab.start("host-3")
    hosts.wait_whole()
    assert hosts.versions() == {"90.5"} and "lost power" in hosts.shell("host-1", "fairway host show host-3")
    print("  power cut during an upgrade: the build before runs")


def purge(hosts: Booted) -> None:
    hosts.shell("host-2", f"{APT} remove fairway && {APT} install {builds.package('next-level')}")
    hosts.wait_whole()
    hosts.shell("host-1", "fairway volume create kept --host host-3")
    hosts.shell("host-1", "tar -C /etc -cf /root/kept.tar passwd && fairway volume import kept /root/kept.tar")
    for host in hosts.hosts:
        has_volumes = bool(hosts.shell(host, f"ls {POOL} 2>/dev/null; true"))  # those in the trash count too
        assert (f"are kept in {POOL}." in hosts.shell(host, f"{APT} purge fairway 2>&1")) == has_volumes
        if host == "host-3":
            hosts.shell(host, f"grep -q ^root: {POOL}/*/data/passwd")
        if has_volumes:
            hosts.shell(host, f"rm -r {POOL} && rmdir {POOL.parent}")
        traces = hosts.traces(host)
        assert not (left := traces["files"] + traces["containers"] + traces["nftables"]), left
    print("  remove keeps the host's place in the cluster; purge leaves volumes, and no other file, container or rule")


STEPS = (install, fence, restart, keep_limits, go_back, upgrade, raise_level, shut_down, crash, reboot, purge)
