"""Hosts that systemd boots patch themselves on a schedule, while the tutorial's app is under load.

The apt source is a local folder. The library and containerd are Debian's, with a higher version number. Lab hosts share
the machine's kernel, so the kernel is an empty file, and a unit plays the boot loader: it gives that file the name of
the running kernel.
"""

from __future__ import annotations

import contextlib
import json
import platform
import re
import secrets
import subprocess
import time
from collections import Counter
from pathlib import Path
from typing import Any

from lab import trees
from lab.cluster import Lab
from spec.http.service import PROXY_PROGRAM
from tests.matrix import builds, tutorial_images
from tests.matrix.booted import APT, STEP_SECONDS_MAX, Booted
from tests.matrix.tutorial_pages import File, sections
from tests.matrix.versions import versions
from tests.stand_in_packages import Repository, source_line
from tests.system.cluster import Cluster, steady_load

RELEASE = "12"
RATE = 3  # requests a second through each host; each opens a connection to PostgreSQL
PLAIN_PORT = 8080  # of a replicated service that needs no database
CONFIG = "etc/containerd/config.toml"
EDIT = "# edited by the operator"
NEW_KERNEL = re.sub(r"^\d+", "99", platform.release())
_PLAIN = f"""
name: plain
services:
  web: {{image: "plain:1", ports: ["{PLAIN_PORT}:8000"], deploy: {{replicas: 2}}}}
"""
_PREPARATION = f"""set -e
rm -f /etc/apt/sources.list.d/*
echo 'APT::Sandbox::User "root";' >/etc/apt/apt.conf.d/private-source
apt-get update
{APT} install linux-image-amd64 tool
echo '{EDIT}' >>/{CONFIG}
cat >/etc/systemd/system/boot-loader.service <<END
[Unit]
Before=fairwayd.service
[Service]
Type=oneshot
ExecStart=-/bin/mv /boot/vmlinuz-{NEW_KERNEL} /boot/vmlinuz-{platform.release()}
[Install]
WantedBy=multi-user.target
END
systemctl enable boot-loader
"""


class Patched(Booted):
    """Has an apt source, and powers a host on again when it has shut down for a reboot."""

    def __init__(self, lab: Lab, folder: Path) -> None:
        super().__init__(lab, folder)
        self.repository = Repository(builds.folder() / folder.name)
        self.tree = trees.tree(RELEASE, print)
        self.folder = folder
        self.reboots: list[str] = []
        self.database_node_id = ""

    def scheduled_run(self, what: str) -> dict[str, Any]:
        """Returns the next scheduled run when it has stopped. Only a reboot may have cost requests, and no visit."""
        cluster = Cluster(self.lab, self.folder)
        name = f"run-{len(self.json('maintenance ls')) + 1}"
        visits = self.visit()
        with contextlib.ExitStack() as stack:
            urls = {
                (host, port): f"http://{self.lab.address(host)}:{port}/"
                for host in self.hosts
                for port in (80, PLAIN_PORT)
            }
            loads = {target: stack.enter_context(steady_load(cluster, url, rate=RATE)) for target, url in urls.items()}
            window = "-".join(time.strftime("%H:%M", time.gmtime(time.time() + ahead_s)) for ahead_s in (75, 3600))
            print(self.shell("host-1", f"fairway maintenance schedule set weekly --window {window} --patch"), end="")
            cluster.wait(lambda: self._has_stopped(cluster, name), f"{name} has stopped", STEP_SECONDS_MAX)
            results = {target: finish() for target, finish in loads.items()}
        print(self.shell("host-1", f"fairway maintenance show {name}"), end="")
        run = dict(self.json(f"maintenance show {name}"))
        for (host, port), result in results.items():
            reasons = Counter(failure["reason"] for failure in result["failures"])
            print(f"  {what}: of {result['sent']} requests to {host}:{port}, these failed: {dict(reasons)}", flush=True)
        for (host, port), result in results.items():
            stray = [failure for failure in result["failures"] if not self._is_excused(failure, host, port, run)]
            assert not stray and result["failed"] == len(result["failures"]), (host, port, stray, run)
        assert self.visit() > visits + sum(results[host, 80]["ok"] for host in self.hosts)
        return run

    def visit(self) -> int:
        """Visits the app, and returns its count of visits."""
        return int(re.findall(r"visit (\d+)", self.fetch("host-1", 80))[0])

    def _is_excused(self, failure: dict[str, Any], host: str, port: int, run: dict[str, Any]) -> bool:
        """Excuses a request that was sent to a rebooting host, or that needed the database while its host rebooted.

        The app then answers with an error, after up to 3 s, which is longer than a request waits.
        The only host serves nothing while it is drained.
        """
        turns = {turn["name"]: turn for turn in run["hosts"]}
        home = next(turn for turn in run["hosts"] if turn["node_id"] == self.database_node_id)
        lacks_database = _is_during(failure, home, "drain", "uncordon")
        if len(self.hosts) == 1:
            return lacks_database
        reached_app = port != PLAIN_PORT and failure["reason"] in ("status 500", "no answer in 2 s")
        return _is_during(failure, turns[host], "reboot", "verify") or (lacks_database and reached_app)

    def _has_stopped(self, cluster: Cluster, name: str) -> bool:
        """Asks from outside, since systemd's shutdown waits 90 s for a process in the host that is not its child."""
        for host in self.hosts:
            if not self.lab.is_on(host):
                self.reboots.append(host)
                self.lab.start(host)
        time.sleep(1)  # a command takes CPU time from the hosts
        shown = cluster.fairway("maintenance", "show", name, "-o", "json", ok=False).stdout
        return bool(shown) and json.loads(shown)["state"] != "running"

    def offer_kernel(self, version: int, release: str) -> None:
        name = f"linux-image-9.1.0-{version}-amd64"
        self.repository.add(name, "1", {f"boot/vmlinuz-{release}": ""})
        self.repository.add("linux-image-amd64", str(version), depends=name)

    def firing(self) -> list[str]:
        return [alert["meta"]["name"] for alert in self.json("alert ls") if alert["state"] == "firing"]

    def installed(self, package: str) -> list[str]:
        return [self.shell(host, f"dpkg-query -W -f '${{Version}}' {package}") for host in self.hosts]


def _is_during(failure: dict[str, Any], turn: dict[str, Any], first: str, last: str) -> bool:
    """Returns whether the request was sent between two steps of a host that rebooted."""
    steps = {record["step"]: record for record in turn["steps"]}
    if "reboot" not in steps:
        return False
    return int(steps[first]["started_unix_ms"]) <= 1000 * failure["unix_seconds"] <= int(steps[last]["ended_unix_ms"])


def run(host_count: int, folder: Path) -> dict[str, str]:
    """Returns the hosts' versions."""
    builds.package("first")
    with Lab.make(f"p{secrets.token_hex(3)}", host_count, debian=RELEASE, systemd=True, progress=print) as lab:
        lab.client()
        hosts = Patched(lab, folder)
        for step in (install, patch_in_place, patch_kernel, stop_at_a_failure):
            step(hosts)
        return versions(lab, "host-1", "runc")


def install(hosts: Patched) -> None:
    hosts.wait_booted()
    hosts.offer_kernel(1, "1.0.0")
    hosts.repository.add("tool", "1")
    source = f"printf '{source_line(hosts.repository.folder)}' >/etc/apt/sources.list"
    hosts.on_each(lambda _, host: hosts.shell(host, f"{source}\n{_PREPARATION}{APT} install {builds.package('first')}"))
    hosts.join_all()
    _deploy_app(hosts)


def _deploy_app(hosts: Patched) -> None:
    """Deploys the tutorial's app as its first two sections leave it: two replicas of `web`, and PostgreSQL.

    The app of the first section, which has no database, runs beside it at PLAIN_PORT.
    """
    first, second, *_ = sections("tutorial.md").values()
    files = {step.name: step.text for step in (*first, *second) if isinstance(step, File)}
    folder = builds.folder()
    plain_code = next(step.text for step in first if isinstance(step, File) and step.name == "app.py")
    plain = tutorial_images.write_app("plain:1", plain_code, files["Dockerfile"], folder)
    hosts.shell("host-1", f"fairway image load {plain}")
    hosts.deploy(_PLAIN)
    app = tutorial_images.write_app("hello:1", files["app.py"], files["Dockerfile"], folder)
    (database,) = re.findall(r"image: (\S+)", files["compose.yaml"])
    for archive in (app, tutorial_images.write(database, folder)):
        hosts.shell("host-1", f"fairway image load {archive}")
    hosts.deploy(files["compose.yaml"].replace("build: .", "image: hello:1"))
    (volume,) = hosts.json("volume ls")
    hosts.database_node_id = volume["node_id"]


def patch_in_place(hosts: Patched) -> None:
    """Updates a library and containerd, and leaves the newer Fairway of the same source alone."""
    library = _offer_library(hosts)
    containerd = _offer_containerd(hosts)
    hosts.repository.add("fairway", "99")
    tasks = hosts.processes()
    journals = [hosts.unit(host, "systemd-journald", "MainPID") for host in hosts.hosts]
    proxies = [hosts.shell(host, f"pgrep -n {PROXY_PROGRAM}") for host in hosts.hosts]
    for host in hosts.hosts:  # as dpkg replaces a library that the proxy uses too
        hosts.shell(host, "cd /usr/lib/*-linux-gnu && cp libm.so.6 new && mv new libm.so.6")
    assert hosts.scheduled_run("a library and containerd")["state"] == "done"
    assert (hosts.reboots, hosts.processes()) == ([], tasks)
    for package, version in (("libssl3", library), ("containerd", containerd), ("fairway", "90.1")):
        assert set(hosts.installed(package)) == {version}
    for host, journal, proxy in zip(hosts.hosts, journals, proxies, strict=True):
        assert hosts.shell(host, f"pgrep -n {PROXY_PROGRAM}") != proxy, "it still uses the old library"
        assert "(deleted)" not in hosts.shell(host, f"grep lib /proc/{hosts.unit(host, 'fairwayd', 'MainPID')}/maps")
        assert EDIT in hosts.shell(host, f"cat /{CONFIG}")
        assert hosts.unit(host, "systemd-journald", "MainPID") != journal, "it still uses the old library"


def _offer_library(hosts: Patched) -> str:
    version = f"{hosts.installed('libssl3')[0]}+1"
    paths = hosts.shell("host-1", "dpkg -L libssl3 | grep '[.]so'").split()
    files = {path[1:]: hosts.tree / path[1:] for path in paths}
    architecture = hosts.shell("host-1", "dpkg --print-architecture").strip()
    hosts.repository.add("libssl3", version, files, architecture=architecture)
    return version


def _offer_containerd(hosts: Patched) -> str:
    version = f"{hosts.installed('containerd')[0]}+1"
    work = hosts.folder / "containerd"
    (package,) = hosts.tree.glob("var/cache/apt/archives/containerd_*.deb")
    subprocess.run(["dpkg-deb", "--raw-extract", package, work], check=True, timeout=STEP_SECONDS_MAX)
    control = work / "DEBIAN/control"
    control.write_text(re.sub(r"(?m)^Version: .*", f"Version: {version}", control.read_text()))
    with (work / CONFIG).open("a") as config:
        config.write("# another default\n")
    hosts.repository.add_tree(work, "containerd")
    return version


def patch_kernel(hosts: Patched) -> None:
    hosts.offer_kernel(2, NEW_KERNEL)
    assert hosts.scheduled_run("a kernel")["state"] == "done"
    assert (sorted(hosts.reboots), set(hosts.installed("linux-image-amd64"))) == (hosts.hosts, {"2"})
    hosts.wait_whole()
    assert not hosts.firing()


def stop_at_a_failure(hosts: Patched) -> None:
    hosts.repository.add("tool", "2", postinst="exit 1")
    run = hosts.scheduled_run("a package that fails")
    assert run["state"] == "paused" and "apt could not install the updates" in run["message"]
    assert sorted(hosts.installed("tool")) == ["1"] * (len(hosts.hosts) - 1) + ["2"]
    assert sorted(hosts.reboots) == hosts.hosts
    cluster = Cluster(hosts.lab, hosts.folder)
    cluster.wait(lambda: "maintenance-stuck" in hosts.firing(), "the alert fires", STEP_SECONDS_MAX)
