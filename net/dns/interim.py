"""Answers the DNS queries of tasks while the daemon restarts, in a process that the stopping daemon starts.

The process shares the daemon's port, and knows the names as they were at the stop. It ends when its marker file is
removed, which the next daemon does once it can answer.
"""

from __future__ import annotations

import logging
import os
import pickle
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

import trio

from net.desired_changes import DesiredIndex
from net.dns.answers import Answers
from net.dns.forwarder import Upstream
from net.dns.server import NameServer
from net.model import Counters, DesiredNetwork
from proto.process.child_program import python_command

log = logging.getLogger(__name__)

NAME = "fairway-interim-dns"
START_S_MAX = 4.0
# The names grow stale. Also, a daemon before 0.20 cannot share the port, and tries it again 15.5 s after its start.
LIFE_S_MAX = 15.0
POLL_S = 0.1
_READY = b"ready\n"


class InterimServer:
    """Starts and ends the process. `upstream_servers` defaults to those of the host."""

    def __init__(self, run_folder: Path, address: str, port: int, upstream_servers: Sequence[str] | None) -> None:
        self._marker = run_folder / NAME
        self._settings = (address, port, upstream_servers)

    async def start(self, desired: DesiredNetwork) -> None:
        """Returns once the process answers, or in bounded time. A failure is only logged."""
        try:
            await trio.to_thread.run_sync(self._start, desired)
        except (OSError, subprocess.SubprocessError) as error:
            log.warning("no name server answers on this host until fairwayd has started again: %s", error)

    def was_started(self) -> bool:
        return self._marker.exists()

    def end(self) -> None:
        self._marker.unlink(missing_ok=True)

    def _start(self, desired: DesiredNetwork) -> None:
        plain = replace(
            desired,
            hosts=tuple(desired.hosts),
            frontends=tuple(desired.frontends),
            endpoints=tuple(desired.endpoints),
            networks=tuple(desired.networks),
        )
        self.end()
        with self._marker.open("xb") as marker:
            result = subprocess.run(
                ["setsid", "--fork", *python_command(NAME, __name__, str(marker.fileno()))],
                input=pickle.dumps((plain, *self._settings)),
                stdout=subprocess.PIPE,
                pass_fds=[marker.fileno()],
                cwd="/",
                timeout=START_S_MAX,
                check=False,
            )
        if result.stdout != _READY:
            raise OSError(f"{NAME} has ended")


def main(marker: str) -> None:
    trio.run(partial(_serve, int(marker), *pickle.load(sys.stdin.buffer)))  # noqa: S301 from the daemon of this build


async def _serve(
    marker: int, desired: DesiredNetwork, address: str, port: int, upstream_servers: Sequence[str] | None
) -> None:
    answers, counters, is_bound = Answers(), Counters(), trio.Event()
    answers.advance(DesiredIndex(), desired)
    upstream = Upstream(counters, upstream_servers)
    async with trio.open_nursery() as nursery:
        nursery.cancel_scope.relative_deadline = LIFE_S_MAX
        await nursery.start(upstream.run)
        nursery.start_soon(NameServer(answers, upstream, counters, port).serve, address, is_bound.set)
        await is_bound.wait()
        os.write(sys.stdout.fileno(), _READY)
        os.dup2(sys.stderr.fileno(), sys.stdout.fileno())  # the daemon waits for the end of this pipe
        while os.fstat(marker).st_nlink:  # noqa: ASYNC110 no event
            await trio.sleep(POLL_S)
        nursery.cancel_scope.cancel()
