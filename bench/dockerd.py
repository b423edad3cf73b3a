"""Runs Debian's docker.io in namespaces that simulate a host, without installing it or using any other Docker."""

from __future__ import annotations

import http.client
import json
import os
import platform
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from bench.fairway_side import IMAGE
from bench.programs import output_of, wait
from lab import cgroups, debian_packages
from lab.layout import LabError
from lab.oci_archive import RootFilesystem
from lab.processes import ProcessIdentity, identify_process, namespace_pids

START_SECONDS_MAX = 60.0
REMOVAL_SECONDS_MAX = 120.0
POLL_SECONDS = 0.05
API = "/v1.41"
# dockerd runs these commands. Each becomes a symlink to the multi-call binary of the iptables package.
_IPTABLES = (
    "iptables",
    "ip6tables",
    "iptables-save",
    "ip6tables-save",
    "iptables-restore",
    "ip6tables-restore",
)


class _UnixConnection(http.client.HTTPConnection):
    def __init__(self, path: Path) -> None:
        super().__init__("docker", timeout=30)
        self._path = path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self.sock.settimeout(self.timeout)
        self.sock.connect(str(self._path))


class Dockerd:
    """Runs a dockerd until the `with` block ends. Its host has only loopback until `connect` is called."""

    def __init__(self, name: str = "bench") -> None:
        self.name = name
        self.folder = Path(tempfile.mkdtemp(prefix="fairway-docker-", dir="/var/tmp"))
        self.socket = self.folder / "docker.sock"
        self._cgroup = f"/{self.folder.name}"
        self._tree = debian_packages.unpack_packages("docker", ["docker.io", "iptables", "tini"])
        self._process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Self:
        try:
            self._link_programs()
            self._start()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.stop()

    @property
    def environment(self) -> dict[str, str]:
        """Returns the environment for programs that talk to this dockerd, such as Docker's command line."""
        libraries = f"{self._tree}/usr/lib/{platform.machine()}-linux-gnu"
        return {
            "PATH": f"{self.folder}/bin:{self._tree}/usr/sbin:{self._tree}/usr/bin:{os.environ['PATH']}",
            "LD_LIBRARY_PATH": libraries,
            "XTABLES_LIBDIR": f"{libraries}/xtables",
            "DOCKER_SERVICE_PREFER_OFFLINE_IMAGE": "1",
            "DOCKER_HOST": f"unix://{self.socket}",
            "HOME": str(self.folder),
        }

    def _link_programs(self) -> None:
        links = self.folder / "bin"
        links.mkdir()
        for name in _IPTABLES:
            (links / name).symlink_to(self._tree / "usr/sbin/xtables-nft-multi")

    def _start(self) -> None:
        script = (
            f"mount --make-rprivate / && mount -t tmpfs tmpfs /run && hostname {self.name} && ip link set lo up && "
            f"exec dockerd --data-root {self.folder}/data --exec-root /run/docker "
            f"--host unix://{self.socket} --pidfile /run/docker.pid --cgroup-parent {self._cgroup} --log-level warn"
        )
        namespace_options = ["--net", "--mount", "--uts", "--ipc", "--pid", "--fork", "--mount-proc", "--kill-child"]
        with (self.folder / "log").open("wb") as log:
            self._process = subprocess.Popen(
                ["unshare", *namespace_options, "--", "sh", "-c", script],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=self.environment,
                start_new_session=True,
            )
        deadline = time.monotonic() + START_SECONDS_MAX
        while not self._is_responding():
            if self._process.poll() is not None or time.monotonic() > deadline:
                log_tail = (self.folder / "log").read_text(errors="replace")[-2000:]
                raise LabError(f"dockerd does not answer: {log_tail}")
            time.sleep(POLL_SECONDS)

    def _is_responding(self) -> bool:
        try:
            return bool(self.get("/_ping", plain=True) == "OK")
        except OSError:
            return False

    @property
    def first_process(self) -> ProcessIdentity:
        """Returns the init process of the host's namespaces."""
        assert self._process is not None
        children = Path(f"/proc/{self._process.pid}/task/{self._process.pid}/children").read_text().split()
        return identify_process(int(children[0]))

    def connect(self, other: Dockerd | None, addresses: tuple[str, str]) -> None:
        """Links this host to another with a veth pair. Without `other`, the second end stays here, unused."""
        local_pid = self.first_process.pid
        peer_pid = other.first_process.pid if other is not None else local_pid
        names = ("under0", "under0" if other is not None else "under1")
        veth_options = ["type", "veth", "peer", "name", names[1], "netns", str(peer_pid)]
        output_of(["ip", "link", "add", names[0], "netns", str(local_pid), *veth_options], "`ip link add`")
        for pid, name, address in ((local_pid, names[0], addresses[0]), (peer_pid, names[1], addresses[1])):
            ip_command = ["nsenter", f"--net=/proc/{pid}/ns/net", "ip"]
            if address:
                output_of([*ip_command, "address", "add", address, "dev", name], "`ip address add`")
            output_of([*ip_command, "link", "set", name, "up"], "`ip link set`")

    def get(self, path: str, plain: bool = False) -> Any:
        """Returns the response of Docker's API to a GET request."""
        connection = _UnixConnection(self.socket)
        try:
            connection.request("GET", API + path)
            body = connection.getresponse().read().decode()
        finally:
            connection.close()
        return body if plain else json.loads(body)

    def docker(self, *arguments: str) -> str:
        """Runs Docker's command line. Raises LabError with its output if it fails."""
        argv = [str(self._tree / "usr/bin/docker"), *arguments]
        return output_of(argv, f"`docker {' '.join(arguments)}`", self.environment)

    def import_image(self, root: RootFilesystem, *changes: str) -> None:
        """Stores the file system as IMAGE. `changes` are Dockerfile instructions."""
        layer = self.folder / "rootfs.tar"
        layer.write_bytes(root.layer())
        self.docker("import", *(f"--change={change}" for change in changes), str(layer), IMAGE)

    def wait_removed(self, name: str) -> None:
        """Waits until no container is left of `name`, which was all that ran."""
        wait(lambda: not self.get("/containers/json?all=true"), f"{name} is gone", REMOVAL_SECONDS_MAX, POLL_SECONDS)

    def daemon_pids(self) -> dict[str, list[int]]:
        """Returns this machine's process ids for "dockerd", "containerd" and "shims"."""
        pids: dict[str, list[int]] = {"dockerd": [], "containerd": [], "shims": []}
        for pid in namespace_pids(self.first_process).values():
            try:
                name = Path(f"/proc/{pid}/comm").read_text().strip()
            except OSError:  # a health check's process has ended
                continue
            kind = "shims" if name.startswith("containerd-shim") else name
            pids.setdefault(kind, []).append(pid)
        return pids

    def reboot(self) -> None:
        """Simulates a power cut, and restarts the host without its network links."""
        self._power_off()
        self._start()

    def _power_off(self) -> list[str]:
        """Kills the host, and returns the control groups that could not be removed."""
        if self._process is not None:
            # With --kill-child, this kills the init of the PID namespace, and so all its processes.
            self._process.send_signal(signal.SIGKILL)
            self._process.wait()
        return cgroups.remove(self._cgroup)

    def stop(self) -> None:
        """Kills everything on the host, and removes its files. Raises LabError if anything remains."""
        leftover_cgroups = self._power_off()
        shutil.rmtree(self.folder, ignore_errors=True)
        if leftover_cgroups or self.folder.exists():
            raise LabError(f"this of Docker's could not be removed: {', '.join([*leftover_cgroups, str(self.folder)])}")
