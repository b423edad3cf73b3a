"""Runs three members of Fairway's Raft as processes, each with a folder on disk, over mutual TLS on loopback."""

from __future__ import annotations

import contextlib
import json
import os
import random
import select
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from types import TracebackType
from typing import Any

from bench.raft.certificates import write_certificates
from bench.raft.load import Load
from lab.layout import LabError

NAMES = ("a", "b", "c")
ANSWER_SECONDS_MAX = 300.0
LEADER_SECONDS_MAX = 15.0
POLL_SECONDS = 0.02
PORTS = range(10_000, 32_000)  # below the kernel's ephemeral range


def free_ports(count: int) -> list[int]:
    """Returns unused loopback TCP ports. They are not ephemeral, so no connection can take them meanwhile."""
    ports: set[int] = set()
    while len(ports) < count:
        port = random.SystemRandom().choice(PORTS)
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.bind(("127.0.0.1", port))
            ports.add(port)
    return sorted(ports)


class MemberProcess:
    """Controls a running bench.raft.member_process."""

    def __init__(self, arguments: dict[str, Any]) -> None:
        self._process = subprocess.Popen(
            [sys.executable, "-m", "bench.raft.member_process", json.dumps(arguments)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            cwd=Path(__file__).parents[2],
        )
        self.pid = self._process.pid

    def tell(self, command: str, **arguments: Any) -> None:
        """Sends a command. `answer` reads its result."""
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps({"do": command, **arguments}).encode() + b"\n")
        self._process.stdin.flush()

    def answer(self, seconds_max: float = ANSWER_SECONDS_MAX) -> dict[str, Any]:
        """Returns the next answer. Raises LabError if none comes, or if the member refused the command."""
        assert self._process.stdout is not None
        ready, _, _ = select.select([self._process.stdout], [], [], seconds_max)
        line = self._process.stdout.readline() if ready else b""
        if not line:
            raise LabError(f"a member gave no answer within {seconds_max:.0f} s (status {self._process.poll()})")
        answer: dict[str, Any] = json.loads(line)
        if "refused" in answer:
            raise LabError(f"a member refused: {answer['refused']}")
        return answer

    def ask(self, command: str, **arguments: Any) -> dict[str, Any]:
        """Sends a command, and returns its result."""
        self.tell(command, **arguments)
        return self.answer()

    def kill(self) -> None:
        """Kills the process without warning, as a power cut would. It is safe to repeat."""
        self._process.kill()
        self._process.wait()
        for pipe in (self._process.stdin, self._process.stdout):
            if pipe is not None:
                pipe.close()


class FairwayMembers:
    """Runs a cluster of three. Leaving the `with` block stops and removes it."""

    name = "fairway"

    def __init__(self, folder_above: Path, **timing_ms: int) -> None:
        """Creates a data folder in `folder_above`, and chooses ports. `timing_ms` sets fields of RaftSettings."""
        self._timing_ms = timing_ms
        self._folder = Path(tempfile.mkdtemp(prefix="fairway-members-", dir=folder_above))
        self._ports = dict(zip(NAMES, free_ports(len(NAMES)), strict=True))
        self._processes: dict[str, MemberProcess] = {}

    def __enter__(self) -> FairwayMembers:
        try:
            write_certificates(self._folder, list(NAMES))
            for name in NAMES:
                self.start(name)
            for name in NAMES[1:]:
                self._add_voter(name)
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
        shutil.rmtree(self._folder, ignore_errors=True)

    def start(self, name: str) -> float:
        """Starts a member from its folder, and returns the seconds until its state is loaded."""
        started_s = time.monotonic()
        arguments = {
            "folder": str(self._folder),
            "node_id": name,
            "peers": self._ports,
            "bootstrap": name == "a",
            "timing_ms": self._timing_ms,
        }
        process = self._processes[name] = MemberProcess(arguments)
        return float(process.answer()["started"]) - started_s

    def _add_voter(self, name: str) -> None:
        deadline = time.monotonic() + LEADER_SECONDS_MAX
        while True:
            try:
                self.leader.ask("add_voter", node_id=name)
                return
            except LabError:  # on a busy machine the leadership may move meanwhile
                if time.monotonic() > deadline:
                    raise

    def _wait_leader(self, candidates: str) -> str:
        deadline = time.monotonic() + LEADER_SECONDS_MAX
        while time.monotonic() < deadline:
            for name in candidates:
                status = self._processes[name].ask("status")
                if status["role"] == "leader" and status["quorum"]:
                    return name
            time.sleep(POLL_SECONDS)
        raise LabError(f"no member leads after {LEADER_SECONDS_MAX:.0f} s")

    @property
    def leader(self) -> MemberProcess:
        """Waits for a leader, and returns its process."""
        return self._processes[self._wait_leader("".join(NAMES))]

    def term(self) -> int:
        """Returns the leader's term."""
        return int(self.leader.ask("status")["term"])

    def pids(self) -> list[int]:
        return [process.pid for process in self._processes.values()]

    def write(self, clients: int, seconds: float) -> Load:
        return Load(**self.leader.ask("write", clients=clients, seconds=seconds))

    def read(self, clients: int, seconds: float) -> Load:
        return Load(**self.leader.ask("read", clients=clients, seconds=seconds))

    def fill(self, count: int) -> None:
        self.leader.ask("fill", count=count)

    def failover_seconds(self, kill_signal: signal.Signals = signal.SIGKILL) -> float:
        """Signals the leader, and returns the seconds until another member acknowledges a write.

        Restarts the old leader.
        """
        leader = self._wait_leader("".join(NAMES))
        followers = [self._processes[name] for name in NAMES if name != leader]
        for process in followers:
            process.tell("first_write", seconds_max=LEADER_SECONDS_MAX)
        killed_s = time.monotonic()
        os.kill(self._processes[leader].pid, kill_signal)
        answers = [process.answer()["at"] for process in followers]
        self._processes[leader].kill()
        self.start(leader)
        write_times = [float(write_time) for write_time in answers if write_time is not None]
        if not write_times:
            raise LabError(f"no write was acknowledged within {LEADER_SECONDS_MAX:.0f} s of the leader's end")
        return min(write_times) - killed_s

    def restart_seconds(self) -> float:
        """Restarts a follower, and returns the seconds from its exec until its state is loaded."""
        leader = self._wait_leader("".join(NAMES))
        follower = next(name for name in NAMES if name != leader)
        self._processes[follower].kill()
        return self.start(follower)

    def term_after_burning(self, seconds: float) -> tuple[int, int]:
        """Keeps the leader's main thread busy for `seconds`, and returns the term before and after."""
        before = self.term()
        self.leader.ask("burn", seconds=seconds)
        return before, self.term()
