"""Empty servers with sshd, a release's apt repository on a web server, and a laptop with only the light client."""

from __future__ import annotations

import contextlib
import os
import secrets
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from lab.cluster import Lab
from lab.layout import client_address
from lab.trees import SOURCE
from tests.matrix.booted import STEP_SECONDS_MAX, Booted
from tests.system.openssh import runtime_folder

REPOSITORY = f"http://{client_address(1)}:8000"
# The lab has no mirror, and masks sshd. anna may use sudo, and bob may not.
SERVER = """set -e
: >/etc/apt/sources.list
echo 'Acquire::http::Proxy::{client} "DIRECT";' >/etc/apt/apt.conf.d/zz-direct
echo "127.0.0.1 $(hostname)" >>/etc/hosts
for user in anna bob; do useradd -m -p '*' $user; done
echo 'anna ALL=(root) NOPASSWD: ALL' >/etc/sudoers.d/anna
echo {key} >/etc/ssh/authorized_keys
echo 'AuthorizedKeysFile /etc/ssh/authorized_keys' >/etc/ssh/sshd_config.d/lab.conf
rm /etc/systemd/system/ssh.service
systemctl daemon-reload
systemctl start ssh
cat /etc/ssh/ssh_host_ed25519_key.pub
"""
LOCKED_WHEELS = """
from libraries import Wheels
for minor in Wheels().minors:
    print(next(iter(Wheels().of(minor).values())).parent)
"""


def release(folder: Path) -> Path:
    """Builds one, signed with a new key, and installs its client. Returns the folder of both."""
    command = [SOURCE / "run", "release", "--output", folder / "dist"]
    key = folder / "key.asc"
    make_key = f"import apt_repository as a, pathlib\nwith a.signer(pathlib.Path({str(key)!r}), create=True): pass"
    subprocess.run([sys.executable, "-c", make_key], cwd=SOURCE / "packaging", check=True, timeout=60)
    subprocess.run([*command, "--key", key], check=True, timeout=STEP_SECONDS_MAX)
    subprocess.run(["sha256sum", "--quiet", "-c", "SHA256SUMS"], cwd=folder / "dist", check=True, timeout=60)
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", folder / "client"], check=True, timeout=60)
    pip = [sys.executable, "-m", "pip", "-qq", "--python", folder / "client/bin/python", "install", "--no-compile"]
    subprocess.run([*pip, *folder.glob("dist/fairway_client-*.whl")], check=True, timeout=STEP_SECONDS_MAX)
    return folder


class Laptop:
    def __init__(self, servers: Booted, released: Path, folder: Path, runtime: Path) -> None:
        self.servers, self.lab, self.dist, self.folder = servers, servers.lab, released / "dist", folder
        self.source = f"{REPOSITORY} --repository-key {self.dist}/apt/fairway.asc"
        path = f"{folder}/bin:{released}/client/bin:{os.environ['PATH']}"
        self._environment = {"PATH": path, "FAIRWAY_CONFIG": str(folder / "config"), "HOME": str(folder)}
        self._environment["XDG_RUNTIME_DIR"] = str(runtime)

    def type(self, line: str, status: int = 0) -> str:
        """Runs a line in a shell, and returns all that it printed."""
        done = self.lab.run_in(
            "client",
            ["bash", "-o", "pipefail", "-c", f"exec 2>&1; {line}"],
            check=False,
            timeout_seconds=STEP_SECONDS_MAX,
            env=self._environment,
            cwd=self.folder,
        )
        assert done.returncode == status, f"{line} ended with {done.returncode}:\n{done.stdout}"
        return done.stdout

    @contextlib.contextmanager
    def serving(self, *command: str | Path) -> Iterator[None]:
        with (
            (self.folder / "servers.log").open("a") as log,
            self.lab.popen("client", [*map(str, command)], stdout=log, stderr=log, cwd=self.folder) as server,
        ):
            try:
                yield
            finally:
                server.kill()

    def offer_libraries(self) -> None:
        """Stands in for PyPI, with the locked libraries for every version of Python."""
        (folder := self.dist / "apt/wheels").mkdir()
        paths = [sys.executable, "-c", LOCKED_WHEELS]
        for cache in subprocess.check_output(paths, cwd=SOURCE / "packaging", text=True).splitlines():
            shutil.copytree(cache, folder, dirs_exist_ok=True)
        download = [sys.executable, "-m", "pip", "-qq", "download", "-d", folder, "-r", SOURCE / "packaging/build.lock"]
        subprocess.run(download, check=True, timeout=STEP_SECONDS_MAX)
        links = [f'<a href="{each.name}">{each.name}</a>' for each in folder.iterdir()]
        (folder / "index.html").write_text("\n".join(["<!DOCTYPE html>", *links]))
        settings = f"[global]\nno-index = true\nfind-links = {REPOSITORY}/wheels/\ntrusted-host = {client_address(1)}\n"
        for host in self.servers.hosts:
            self.servers.shell(host, f"printf %s {shlex.quote(settings)} >/etc/pip.conf")

    def set_up_ssh(self) -> None:
        folder, known, config = self.folder, [], []
        self.type("ssh-keygen -q -t ed25519 -N '' -f key")
        script = SERVER.format(client=client_address(1), key=shlex.quote((folder / "key.pub").read_text().strip()))
        for host in self.servers.hosts:
            self.servers.wait(lambda host=host: self.servers.unit(host, "containerd", "ActiveState") == "active", host)
            known.append(f"{self.lab.address(host)} {self.servers.shell(host, script)}")
            config.append(f"Host {host}\n  HostName {self.lab.address(host)}\n")
        (folder / "known_hosts").write_text("".join(known))
        own = f"IdentityFile {folder}/key\nIdentitiesOnly yes\nUserKnownHostsFile {folder}/known_hosts\n"
        (folder / "ssh_config").write_text(own + "".join(config))
        (folder / "bin").mkdir()
        (folder / "bin/ssh").write_text(f'#!/bin/sh\nexec {shutil.which("ssh")} -F {folder}/ssh_config "$@"\n')
        (folder / "bin/ssh").chmod(0o755)


@contextlib.contextmanager
def laptop_and_servers(debian: str, released: Path, folder: Path) -> Iterator[Laptop]:
    with (
        Lab.make(f"t{secrets.token_hex(3)}", 3, debian=debian, systemd=True, progress=print) as lab,
        runtime_folder("ssh") as runtime,
    ):
        lab.client()
        laptop = Laptop(Booted(lab, folder), released, folder, runtime)
        (laptop.dist / "apt").mkdir(parents=True, exist_ok=True)
        web = ("busybox", "httpd", "-f", "-p", f"{client_address(1)}:8000", "-h", laptop.dist / "apt")
        with laptop.serving(*web):
            laptop.set_up_ssh()
            laptop.servers.wait(lambda: bool(laptop.servers.shell("host-1", f"curl -s {REPOSITORY}/")), "it serves")
            yield laptop
