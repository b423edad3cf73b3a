"""A host that its cluster has removed counts as a new one only when all of its part has ended."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any
from unittest.mock import MagicMock

import pytest
import trio
import trio.testing

from daemon.node.config.sections import Config, HostConfig
from daemon.node.errors import Refused
from daemon.node.rpc.caller import Caller
from daemon.server import fairwayd
from daemon.server.cluster_host import RunningHost
from daemon.server.local.api import LocalApi
from daemon.server.machine import Machine
from proto import control_pb2 as control
from proto import leaving_pb2 as leaving


class Removal:
    """A daemon that has heard of its removal. The test says when its tasks have stopped and its port has closed."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.tasks_stopped, self.port_closing, self.port_closed = trio.Event(), trio.Event(), trio.Event()
        self.parts = MagicMock()
        self.parts.agent.removed_from_cluster = trio.Event()
        self.parts.link.connection.run = trio.sleep_forever
        config = Config(host=HostConfig(state_folder=folder / "state", run_folder=folder / "run"))
        self.daemon = fairwayd.Fairwayd(config, Machine(config))
        self.api = LocalApi(config, self.daemon, Machine(config))
        monkeypatch.setattr(fairwayd, "ClusterHost", lambda *_: self)
        monkeypatch.setattr(Machine, "port_server", self._port)
        for name in ("NodeTls", "service_handler"):
            monkeypatch.setattr(fairwayd, name, MagicMock())

    async def begin(self, nursery: trio.Nursery) -> None:
        self.daemon._nursery, self.daemon._portal = nursery, MagicMock()
        await self.daemon.enter(MagicMock(), None)
        self.parts.agent.removed_from_cluster.set()

    async def run(self, _first: None, task_status: trio.TaskStatus[Any]) -> bool:
        """As ClusterHost."""
        task_status.started(RunningHost(self.parts, {}, {}))
        await self.tasks_stopped.wait()
        return True

    @contextlib.asynccontextmanager
    async def _port(self, *_: object) -> AsyncIterator[None]:
        try:
            yield
        finally:
            self.port_closing.set()
            with trio.CancelScope(shield=True):
                await self.port_closed.wait()


def test_a_host_says_that_it_is_removed_when_its_ports_are_free(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        async with trio.open_nursery() as nursery:
            removal = Removal(tmp_path, monkeypatch)
            await removal.begin(nursery)
            removal.tasks_stopped.set()
            await removal.port_closing.wait()
            phase = removal.daemon.phase
            removal.port_closed.set()
            await removal.daemon.wait_left()
            status = await removal.api.status(control.LocalStatusRequest(), Caller(None))
            assert (phase, status.phase, status.node_name, status.message) == ("member", "removed", "", "")

    trio.run(main)


def test_commands_wait_for_a_removal_that_is_under_way(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with trio.open_nursery() as nursery:
            removal = Removal(tmp_path, monkeypatch)
            removal.port_closed.set()
            await removal.begin(nursery)
            with pytest.raises(Refused, match="was removed from its cluster and is still stopping its tasks"):
                await removal.api.join(control.JoinClusterRequest(), Caller(None))
            clock.autojump_threshold = float("inf")
            removal.tasks_stopped.set()
            with pytest.raises(Refused, match="belongs to no cluster"):
                await removal.api.leave(leaving.LeaveRequest(), Caller(None))

    clock = trio.testing.MockClock(autojump_threshold=0)
    trio.run(main, clock=clock)
