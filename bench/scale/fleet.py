"""Simulates many workers in one process: `python -m bench.scale.fleet`.

It runs in the network namespace of a lab's client. A worker's "session" is its connection to the leader. The process
reads one command per line, as a JSON list, and answers each with its counters:

    ["join", N, VOTER, TOKEN]   N more hosts join, and then open their sessions
    ["lose", N]                 N hosts lose power
    ["hang_up"]                 all hosts end their sessions at once, and open new ones
    ["crash", APP]              a running task exits with 1; without APP, one of any app
    ["count"]                   only the counters

A "lab" is a test cluster on this machine.
"""

from __future__ import annotations

import asyncio
import gc
import ipaddress
import json
import os
import random
import resource
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

import grpc
import trio

from bench.scale.datagrams import Datagrams
from bench.scale.host import Host, Machine, Shared, spread_ticks
from daemon.node.errors import Refused
from daemon.node.rpc.peers import Peers
from lab.layout import SWITCH_ADDRESS
from proto.process import grpc_trio
from proto.process.sockets import Sockets

ADDRESSES = ipaddress.ip_network("10.98.0.0/16")
JOINS_AT_ONCE = 8
JOIN_TRIES_MAX = 5
OPENING_MAX = 8  # hosts that open their first session at the same time


@dataclass
class _LabMachine:
    address: str
    datagrams: Datagrams
    sockets: Sockets = field(default_factory=Sockets)

    def peers(self, ca_pem: bytes, key_pem: bytes, certificate_pem: bytes) -> Peers:
        return Peers(lambda: grpc.ssl_channel_credentials(ca_pem, key_pem, certificate_pem))

    async def tell(self, address: str, content: bytes, seconds_max: float) -> bytes | None:
        return await self.datagrams.tell(self.address, address, content, seconds_max)

    def later(self, seconds: float, callback: Callable[[], object]) -> None:
        asyncio.get_running_loop().call_later(seconds, callback)


class Fleet:
    """Runs the hosts. `new_machine(number)` creates a host's network access, and `cut_off(addresses)` blocks it."""

    def __init__(
        self, nursery: trio.Nursery, new_machine: Callable[[int], Machine], cut_off: Callable[[list[str]], None]
    ) -> None:
        self._nursery = nursery
        self._new_machine = new_machine
        self._cut_off = cut_off
        self._shared = Shared()
        self._hosts: list[Host] = []  # the hosts that have not lost power
        self._created_count = 0
        self._random = random.Random(1)

    async def join(self, count: int, voter: str, token: str) -> None:
        numbers = range(self._created_count + 1, self._created_count + count + 1)
        self._created_count += count
        self._shared.host_count = self._created_count
        new_hosts = [Host(f"simulated-{number}", self._new_machine(number), self._shared) for number in numbers]
        unjoined_hosts = iter(new_hosts)
        started_s = trio.current_time()

        async def join_in_turn() -> None:
            for host in unjoined_hosts:
                await _join(host, voter, token)

        async with trio.open_nursery() as nursery:
            for _ in range(JOINS_AT_ONCE):
                nursery.start_soon(join_in_turn)
        if count > 1:
            print(f"{count} hosts joined in {trio.current_time() - started_s:.0f} s", file=sys.stderr)
        # Sessions open only after all joins, since the leader would notify every connected host of each join.
        connecting: list[Host] = []
        for host in new_hosts:
            while len(connecting := [other for other in connecting if not other.connection.connected]) >= OPENING_MAX:  # noqa: ASYNC110
                await trio.sleep(0.01)
            connecting.append(host)
            self._hosts.append(host)
            self._nursery.start_soon(host.run)

    async def lose(self, count: int) -> None:
        lost_hosts = self._random.sample(self._hosts, count)
        self._cut_off([host.address() for host in lost_hosts])
        for host in lost_hosts:
            self._shared.counts["tasks_lost"] += len(host.ready)
            host.power.cancel()
            self._hosts.remove(host)

    async def hang_up(self) -> None:
        for host in self._hosts:
            host.connection.moved()

    async def crash(self, app: str = "") -> None:
        candidates = [
            (host, task) for host in self._hosts for task, task_app in host.ready.items() if app in ("", task_app)
        ]
        host, task_id = self._random.choice(candidates)
        host.crash(task_id)

    async def count(self) -> None:
        """Does nothing. The command exists because every reply contains the counters."""

    def counters(self) -> dict[str, Any]:
        leaders = [host.connection.leader for host in self._hosts if host.connection.connected]
        return {
            **self._shared.counts,
            "hosts": len(self._hosts),
            "connected": len(leaders),
            "leaders": sorted({leader.address for leader in leaders if leader}),
            "ready": sum(len(host.ready) for host in self._hosts),
            "quiet_s": trio.current_time() - self._shared.changed_s,
            "cpu_s": time.process_time(),
        }


async def _join(host: Host, voter: str, token: str) -> None:
    """Joins a host, and retries after a refusal, as a provisioning script would."""
    for _ in range(JOIN_TRIES_MAX - 1):
        try:
            await host.join(voter, token)
            return
        except Refused as refusal:
            print(f"{host.name}: {refusal}", file=sys.stderr)
            await trio.sleep(1)
    await host.join(voter, token)


def _ip(lines: Sequence[str]) -> None:
    subprocess.run(["ip", "-batch", "-"], input="\n".join(lines) + "\n", text=True, check=True, timeout=60)


def _cut_off(addresses: list[str]) -> None:
    _ip([f"route add blackhole {address} table local" for address in addresses])


async def _serve() -> None:
    async with trio.open_nursery() as nursery, trio.lowlevel.FdStream(os.dup(0)) as commands:
        datagrams = Datagrams()
        fleet = Fleet(nursery, lambda number: _LabMachine(str(ADDRESSES[number]), datagrams), _cut_off)
        async for line in commands:  # each read is one command, since the caller waits for the answer
            name, *arguments = json.loads(line)
            await getattr(fleet, name)(*arguments)
            print(json.dumps(fleet.counters()), flush=True)
        os._exit(0)  # thousands of channels take long to close


def main() -> None:
    routes = subprocess.run(["ip", "route"], capture_output=True, text=True, check=True).stdout
    if f"default via {SWITCH_ADDRESS} " not in routes:
        sys.exit("simulated hosts run only in the client of a lab: use `./run bench scale`")
    _ip([f"route replace local {ADDRESSES} dev lo"])
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    gc.set_threshold(50_000, 50, 1_000)  # a full garbage collection would pause all hosts at once
    spread_ticks()
    grpc_trio.run(_serve)


if __name__ == "__main__":
    main()
