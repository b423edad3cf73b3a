"""Runs a three-member etcd cluster on loopback for the Raft benchmark, from Debian's package without installing it."""

from __future__ import annotations

import shutil
import signal
import subprocess
import tempfile
import time
from pathlib import Path
from types import TracebackType

from bench.raft.etcd_client import EtcdClient, EtcdError, etcd_leader
from bench.raft.fairway_members import NAMES, free_ports
from bench.raft.load import Load
from lab import debian_packages
from lab.layout import LabError

READY_SECONDS_MAX = 30.0
WRITE_SECONDS_MAX = 15.0
POLL_SECONDS = 0.02
HEARTBEAT_MS = 100  # etcd's defaults, which are also Fairway's
ELECTION_MS = 1000


class EtcdMembers:
    """Runs a cluster of three. Leaving the `with` block stops and removes it."""

    name = "etcd"

    def __init__(self, folder_above: Path) -> None:
        self._program = debian_packages.unpack_packages("etcd", ["etcd-server"], with_libraries=False) / "usr/bin/etcd"
        self._folder = Path(tempfile.mkdtemp(prefix="fairway-etcd-", dir=folder_above))
        ports = free_ports(2 * len(NAMES))
        self._client_ports = dict(zip(NAMES, ports[: len(NAMES)], strict=True))
        self._peer_ports = dict(zip(NAMES, ports[len(NAMES) :], strict=True))
        self._processes: dict[str, subprocess.Popen[bytes]] = {}

    def __enter__(self) -> EtcdMembers:
        try:
            for name in NAMES:
                self._launch(name)
            for name in NAMES:
                self._wait_ready(name)
        except BaseException:
            self._stop()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._stop()

    def _stop(self) -> None:
        for process in self._processes.values():
            process.kill()
            process.wait()
        shutil.rmtree(self._folder, ignore_errors=True)

    def _launch(self, name: str) -> None:
        client = f"http://127.0.0.1:{self._client_ports[name]}"
        peer = f"http://127.0.0.1:{self._peer_ports[name]}"
        initial_cluster = ",".join(f"{name}=http://127.0.0.1:{self._peer_ports[name]}" for name in NAMES)
        settings = {
            "name": name,
            "data-dir": str(self._folder / name),
            "listen-client-urls": client,
            "advertise-client-urls": client,
            "listen-peer-urls": peer,
            "initial-advertise-peer-urls": peer,
            "initial-cluster": initial_cluster,
            "initial-cluster-state": "new",
            "heartbeat-interval": str(HEARTBEAT_MS),
            "election-timeout": str(ELECTION_MS),
            "log-level": "error",
            "logger": "zap",
        }
        options = [argument for key, value in settings.items() for argument in (f"--{key}", value)]
        with (self._folder / f"{name}.log").open("ab") as log:
            self._processes[name] = subprocess.Popen(
                [str(self._program), *options], stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def _wait_ready(self, name: str) -> None:
        deadline = time.monotonic() + READY_SECONDS_MAX
        while True:
            try:
                etcd_leader(self._client_ports[name])
            except EtcdError as error:
                if time.monotonic() > deadline or self._processes[name].poll() is not None:
                    log_tail = (self._folder / f"{name}.log").read_text(errors="replace")[-1500:]
                    raise LabError(f"etcd does not answer ({error}): {log_tail}") from error
                time.sleep(POLL_SECONDS)
            else:
                return

    def _leader(self, candidates: tuple[str, ...] = NAMES) -> str:
        """Returns the leader's name. Clients talk to it directly, which spares etcd the forwarding."""
        deadline = time.monotonic() + READY_SECONDS_MAX
        while time.monotonic() < deadline:
            for name in candidates:
                try:
                    member_id, leader_id = etcd_leader(self._client_ports[name])
                except EtcdError:
                    continue
                if member_id == leader_id:
                    return name
            time.sleep(POLL_SECONDS)
        raise LabError(f"no etcd member leads after {READY_SECONDS_MAX:.0f} s")

    def pids(self) -> list[int]:
        return [process.pid for process in self._processes.values()]

    def write(self, clients: int, seconds: float) -> Load:
        return EtcdClient([self._client_ports[self._leader()]]).write(clients, seconds)

    def read(self, clients: int, seconds: float) -> Load:
        return EtcdClient([self._client_ports[self._leader()]]).read(clients, seconds)

    def fill(self, count: int) -> None:
        EtcdClient([self._client_ports[self._leader()]]).fill(count)

    def failover_seconds(self, kill_signal: signal.Signals = signal.SIGKILL) -> float:
        """Signals the leader, and returns the seconds until another member acknowledges a put.

        Restarts the old leader.
        """
        leader = self._leader()
        ports = [self._client_ports[name] for name in NAMES if name != leader]
        killed_s = time.monotonic()
        self._processes[leader].send_signal(kill_signal)
        first_write_s = EtcdClient(ports).first_write(WRITE_SECONDS_MAX)
        self._processes[leader].kill()
        self._processes[leader].wait()
        self._launch(leader)
        self._wait_ready(leader)
        return first_write_s - killed_s

    def restart_seconds(self) -> float:
        """Restarts a follower, and returns the seconds from its exec until it answers."""
        leader = self._leader()
        follower = next(name for name in NAMES if name != leader)
        self._processes[follower].kill()
        self._processes[follower].wait()
        started_s = time.monotonic()
        self._launch(follower)
        self._wait_ready(follower)
        return time.monotonic() - started_s
