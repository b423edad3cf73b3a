"""From installation to uninstallation on hosts that look like people's servers: what ran there goes on at each step,
and nothing of Fairway is left."""

from __future__ import annotations

import difflib
import json
import re
import secrets
import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from lab import cgroups, images
from lab.cluster import Lab
from lab.host import STOPPED
from lab.layout import LabError
from lab.trees import SOURCE, WHEELS
from tests.matrix.versions import versions

BESIDE = ("docker", "ufw", "unbound", "sshd")
COPY = "/root/fairway"  # as people clone it
INSTALL = ["env", "PIP_NO_INDEX=1", f"PIP_FIND_LINKS={WHEELS}", f"{COPY}/packaging/install.sh"]
WAIT_SECONDS_MAX = 60.0
INSTALL_SECONDS_MAX = 600.0
DOCKER_PORT, OUR_PORT = 8090, 8080
# What Fairway could leave behind. Counters and what the kernel learns by itself (neighbours' addresses) do not count.
TRACES = {
    "nftables": "nft list ruleset",
    "iptables": "iptables-save; ip6tables-save",
    "links": "ip -o link",
    "addresses": "ip -o address",
    "routes": "ip route show table all; ip -6 route show table all",
    "rules": "ip rule; ip -6 rule",
    "sysctls": "sysctl -a 2>/dev/null | grep ^net",
    "packages": "dpkg-query -W",
    # Root's key to the cluster is a user's file, as on a machine from which somebody operates it.
    "files": "find / -xdev -name '*fairway*' -not -path '/root/.config/*' -not -path '/opt/lab/*'",
    "containers": "ctr -n fairway containers ls -q; ctr -n moby containers ls -q",
    "mounts": "cut -d' ' -f5 /proc/self/mountinfo",
}
CHANGING = re.compile(
    r"^#.*$|\[\d+:\d+\]|packets \d+ bytes \d+|(expires|valid_lft|preferred_lft) \S+|\S*(_count|random\S*) = .*", re.M
)
APP = """
name: site
services:
  web:
    image: static-web:1
    environment: {{VERSION: "{version}"}}
    ports: ["{port}:8000"]
    stop_grace_period: 1s
    deploy: {{replicas: 2}}
  member:
    image: static-web:1
    stop_grace_period: 1s
    x-fairway: {{http: {{port: 8000, mesh: true, routes: [{{path: /}}]}}}}
"""


class Servers:
    """Two hosts and who uses them."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.hosts = lab.hosts()
        self.before: dict[str, dict[str, str]] = {}

    def shell(self, host: str, line: str, seconds_max: float = 300) -> str:
        return self.lab.run_in(host, ["bash", "-c", line], timeout_seconds=seconds_max).stdout

    def fetch(self, host: str, port: int) -> str:
        """As somebody elsewhere."""
        command = ["curl", "-sSf", "--max-time", "5", f"http://{self.lab.address(host)}:{port}/"]
        return self.lab.run_in("client", command).stdout

    def wait(self, condition: Callable[[], bool], what: str) -> None:
        deadline, last = time.monotonic() + WAIT_SECONDS_MAX, ""
        while time.monotonic() < deadline:
            try:
                if condition():
                    return
            except LabError as error:
                last = str(error)
            time.sleep(0.2)
        raise AssertionError(f"waited {WAIT_SECONDS_MAX:.0f} s in vain: {what} {last}")

    def on_each(self, step: Callable[[Servers, str], None]) -> None:
        """On all hosts at once."""
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda host: step(self, host), self.hosts))

    def others_answer(self, step: str) -> None:
        """ssh, a container of Docker's and the name server, asked once: not a request may fail."""
        for host, other in zip(self.hosts, reversed(self.hosts), strict=True):
            assert "ssh-ed25519" in self.shell(other, f"ssh-keyscan -T 5 -t ed25519 {self.lab.address(host)}"), step
            assert "hello" in self.fetch(host, DOCKER_PORT), step
            assert "192.0.2.53" in self.shell(host, "busybox nslookup neighbour.test 127.0.0.1"), step
        print(f"  {step}: ssh, Docker's container and the name server answer", flush=True)

    def traces(self, host: str) -> dict[str, str]:
        found = {name: self.shell(host, f"{command}; true") for name, command in TRACES.items()}
        return {name: CHANGING.sub("", text) for name, text in found.items()}


def run(release: str, folder: Path) -> dict[str, str]:
    """On two hosts with this release of Debian; returns their versions."""
    with Lab.make(f"w{secrets.token_hex(3)}", 2, debian=release, beside=BESIDE, bare=True, progress=print) as lab:
        lab.client()
        servers = Servers(lab)
        for host in servers.hosts:
            _start_neighbour(servers, host)
        servers.others_answer("before")
        before = {host: servers.traces(host) for host in servers.hosts}
        servers.on_each(_install)
        servers.others_answer("install")
        _use(servers)
        servers.on_each(_uninstall)
        servers.others_answer("uninstall")
        for host in servers.hosts:
            assert not (left := _differences(before[host], servers.traces(host))), f"{host} is not as before:\n{left}"
        return versions(lab, servers.hosts[0], "runc")


def _start_neighbour(servers: Servers, host: str) -> None:
    """A container of Docker's with a published port."""
    servers.wait(lambda: bool(servers.shell(host, "docker version")), "Docker answers")
    change = 'CMD ["httpd", "-f", "-p", "8000", "-h", "/www"]'
    command = ["docker", "import", "--change", change, "-", "neighbour:1"]
    layer = images.RECIPES["static-web"].root().layer()
    servers.lab.run_in(host, command, input=layer, text=False)
    servers.shell(host, f"docker run -d --name neighbour -p {DOCKER_PORT}:8000 neighbour:1")
    servers.wait(lambda: "hello" in servers.fetch(host, DOCKER_PORT), "Docker's container answers")
    # Until the kernel has checked them for duplicates, addresses and their routes are not what they will be.
    servers.wait(lambda: not servers.shell(host, "ip -6 -o address show tentative"), "Docker's addresses are final")


def _install(servers: Servers, host: str) -> None:
    """By the script, from a copy of this source tree."""
    listing = subprocess.run(["git", "ls-files", "-z"], cwd=SOURCE, capture_output=True, check=True).stdout
    files = subprocess.run(
        ["tar", "-cz", "--null", "-T", "-"], cwd=SOURCE, input=listing, capture_output=True, check=True
    )
    servers.shell(host, f"mkdir -p {COPY} /etc/fairway")
    servers.lab.run_in(host, ["tar", "-xz", "-C", COPY], input=files.stdout, text=False)
    settings = f"[containerd]\ncgroup_parent = {json.dumps(cgroups.cgroup_parent(servers.lab.name, host))}\n"
    servers.lab.run_in(host, ["tee", "/etc/fairway/fairwayd.toml"], input=settings)
    servers.lab.run_in(host, INSTALL, timeout_seconds=INSTALL_SECONDS_MAX)
    servers.wait(lambda: "host" in servers.shell(host, "fairway status"), "fairwayd runs")


def _use(servers: Servers) -> None:
    first, second = servers.hosts
    print(servers.shell(first, "fairway host check; true"))
    servers.shell(first, f"fairway init --address {servers.lab.address(first)}")
    servers.others_answer("init")
    token = servers.shell(first, "fairway host token create -q").strip()
    servers.shell(second, f"fairway join {servers.lab.address(first)} --token {token}")
    servers.others_answer("join")
    servers.shell(first, f"fairway image load {images.build('static-web')}")
    for version in (1, 2):
        servers.lab.run_in(first, ["tee", "/root/compose.yaml"], input=APP.format(version=version, port=OUR_PORT))
        servers.shell(first, "fairway deploy /root/compose.yaml --timeout 60s")
        for host in servers.hosts:
            servers.wait(lambda host=host: "hello" in servers.fetch(host, OUR_PORT), "the service answers")
        servers.others_answer("deploy" if version == 1 else "update")
    for host in servers.hosts:  # from inside: ufw keeps port 80 closed, and must let the mesh pass
        ask = "exec 3<>/dev/tcp/127.0.0.1/80; printf 'GET / HTTP/1.0\\r\\nHost: a\\r\\n\\r\\n' >&3; cat <&3"
        servers.wait(lambda host=host, ask=ask: "hello" in servers.shell(host, ask), "the route answers")
    assert "hello" in servers.shell(first, "fairway exec member -- wget -qO- http://member:8000/")
    servers.on_each(_update)
    for host in servers.hosts:
        servers.wait(lambda host=host: "hello" in servers.fetch(host, OUR_PORT), "the service answers")
    servers.others_answer("update of Fairway")
    for host in reversed(servers.hosts):
        servers.wait(lambda host=host: bool(servers.shell(host, "fairway leave --force") or True), "the host leaves")
        servers.others_answer(f"leave of {host}")


def _update(servers: Servers, host: str) -> None:
    """Of Fairway itself, as docs/reference/upgrade.md has it."""
    servers.lab.run_in(host, INSTALL, timeout_seconds=INSTALL_SECONDS_MAX)
    servers.lab.restart_daemon(host)


def _uninstall(servers: Servers, host: str) -> None:
    servers.shell(host, f"touch {STOPPED}")  # systemd's part
    servers.lab.restart_daemon(host)
    servers.shell(host, f"{COPY}/packaging/install.sh --uninstall --purge; rm -rf {COPY} /root/compose.yaml {STOPPED}")


def _differences(before: dict[str, str], after: dict[str, str]) -> str:
    lines = []
    for name, text in before.items():
        found = difflib.unified_diff(text.splitlines(), after[name].splitlines(), name, name, n=0, lineterm="")
        lines += [line for line in found if not line.startswith("@@")]
    return "\n".join(lines)
