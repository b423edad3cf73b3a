"""Moving on to another voter."""

from __future__ import annotations

import threading
from dataclasses import dataclass, field

import grpc
import pytest
import trio

from proto import control_pb2 as control
from proto.host_pb2 import LogChunk
from tests.cli.control_server import ControlServer
from tests.gateway.conftest import API
from web import upstream
from web.failure import Failure
from web.methods import method_at
from web.upstream import Call, Upstream


@dataclass
class Voters:
    """A connection to the first of them."""

    servers: list[ControlServer]
    leader_seen: dict[ControlServer, bool | None] = field(default_factory=dict)
    is_tunnel: bool = False

    def open(self):
        self.channel = grpc.insecure_channel(f"unix:{self.servers[0].socket}")
        return self.channel

    def has_leader(self):
        return self.leader_seen.get(self.servers[0], True)

    def successor(self, *, failed):
        return Voters(self.servers[failed:] + self.servers[:failed], self.leader_seen)

    def close(self):
        self.channel.close()


@pytest.fixture
def voters(tmp_path, monkeypatch):
    monkeypatch.setattr(upstream, "UNCHECKED_S_MAX", 0)
    monkeypatch.setattr(upstream, "WATCH_INTERVAL_S", 0.01)
    servers = [ControlServer(tmp_path / name) for name in "ab"]
    for each in servers:
        each.on("ListApps", control.ListAppsReply())
        each.on("ScaleService", control.ScaleServiceReply())
    yield Voters(servers)
    for each in servers:
        each.stop()


async def ignore(_reply):
    pass


async def call(through, name, deliver=ignore):
    await through.call(Call(method_at(API + name), timeout_s=30), b"", deliver)


def run(voters, work):
    async def closing():
        through = Upstream(voters)
        try:
            await work(through)
        finally:
            through.close()

    trio.run(closing)


def test_a_read_is_repeated_on_the_next_voter(voters):
    voters.servers[0].refuse("ListApps", grpc.StatusCode.UNAVAILABLE, "stopping")
    run(voters, lambda through: call(through, "ListApps"))
    assert [len(each.asked("ListApps")) for each in voters.servers] == [1, 1]


@pytest.mark.parametrize("seen", [False, None], ids=["cut off", "silent"])
def test_a_voter_that_fails_gets_no_change_and_keeps_its_streams_if_it_answers(voters, seen):
    go_on, (first, second) = threading.Event(), voters.servers

    def logs(request, context):
        context.add_callback(go_on.set)
        yield LogChunk()
        go_on.wait(30)

    async def work(through):
        async def meanwhile(_reply):
            voters.leader_seen[first] = seen
            await call(through, "ScaleService")
            if seen is not None:
                go_on.set()

        await call(through, "Logs", meanwhile)

    first.on("Logs", logs)
    if seen is None:
        with pytest.raises(Failure, match="connection to the cluster was lost"):
            run(voters, work)
    else:
        run(voters, work)
    assert (len(first.asked("ScaleService")), len(second.asked("ScaleService"))) == (0, 1)
