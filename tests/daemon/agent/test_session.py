"""Both ends of a session: when heartbeats go as datagrams, and that these never hide a stream that is stuck."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from types import SimpleNamespace

import grpc
import pytest
import trio
import trio.testing

from daemon.agent.reports import Reports
from daemon.agent.session.connection import PATIENCE_S_MAX, LeaderConnection
from daemon.agent.session.leader_search import Leader
from daemon.agent.session.transport import LocalTransport
from daemon.leader.backlog import STUCK_S
from daemon.leader.copies import Origin
from daemon.leader.loops import Loop, Loops
from daemon.leader.sessions import Sessions
from daemon.node.rpc import heartbeats
from daemon.node.rpc.peers import Peers
from proto import objects_pb2 as objects
from proto.host_pb2 import HostInstruction, HostReport
from raft.transaction import TransactionBuilder
from tests.daemon.cluster_model import ClusterModel

NODE = "node-host-1"


class Path(LocalTransport):
    """A line whose stream and datagrams can be cut, each by itself."""

    def __init__(self, world: World) -> None:
        super().__init__(
            lambda receive, send: world.sessions.serve(NODE, receive, send), world.sessions.answer_heartbeat
        )
        self._world = world
        world.opened += 1

    async def read(self) -> HostInstruction | None:
        instruction = await super().read()
        await trio.sleep(self._world.delay_s)
        if self._world.stream_stuck:
            await trio.sleep_forever()
        return instruction

    async def write(self, report: HostReport) -> None:
        self._world.written += 1
        if not self._world.stream_stuck:
            await super().write(report)

    async def send_heartbeat(self, data: bytes, seconds_max: float) -> bytes | None:
        self._world.pulses.append(data)
        await trio.sleep(min(self._world.delay_s, seconds_max))
        if self._world.delay_s > seconds_max:
            return None
        answer = await super().send_heartbeat(data, seconds_max) if self._world.datagrams_pass else None
        if answer is None:
            await trio.sleep(seconds_max)
        return answer


class World:
    """A leader, and the host in session with it."""

    def __init__(self) -> None:
        self.model, self.reports = ClusterModel(1), Reports()
        self.may_be_deposed = False
        self.sessions = Sessions(
            SimpleNamespace(store=self.model.store),
            trio.current_time,
            lambda: 1,
            may_be_deposed=lambda: self.may_be_deposed,
        )
        self.stream_stuck, self.datagrams_pass, self.was_removed = False, True, False
        self.opened = self.written = self.all_stand_at = 0
        self.acknowledged_s = self.delay_s = 0.0
        self.pulses: list[bytes] = []
        self.next_report, self.wait_report = self.reports.next, self.reports.wait
        leader = Leader(NODE, self.address(), 7443)
        self.connection = LeaderConnection(
            self,
            NODE,
            Peers(grpc.ssl_channel_credentials),
            lambda _: Path(self),
            lambda: leader,
            list,
            trio.sleep_forever,
            1000,
            3000,
        )

    def first_report(self) -> HostReport:
        return HostReport(address=self.address(), feature_level=99)

    def address(self) -> str:
        return "192.0.2.1"

    async def instructed(self, instruction: HostInstruction) -> None:
        self.all_stand_at = instruction.cluster_network_revision
        if instruction.HasField("state"):
            self.reports.confirm(instruction.state.revision)
            self.reports.network(instruction.state.revision)

    def acknowledged(self, sent_s: float, leader_unix_ms: int) -> None:
        assert self.sessions.last_heard_s[NODE] >= sent_s, "a floating address would outlive its lease"
        self.acknowledged_s = sent_s

    def removed(self) -> None:
        self.was_removed = True

    async def longest_silence_s(self, seconds: float) -> float:
        longest_ms = 0
        with trio.move_on_after(seconds):
            while True:
                await trio.sleep(0.01)
                longest_ms = max(longest_ms, self.sessions.silent_ms(NODE))
        return longest_ms / 1000


def in_session(body: Callable[[World], Awaitable[None]]) -> None:
    async def main() -> None:
        world = World()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(Loops(world.model.store, lambda: 0).run, Loop("send", 0, world.sessions.distribute))
            nursery.start_soon(world.connection.run)
            await trio.sleep(2.5)
            await body(world)
            nursery.cancel_scope.cancel()

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


def test_an_idle_session_lives_on_datagrams_alone() -> None:
    async def body(world: World) -> None:
        written = world.written
        world.model.apply(TransactionBuilder().put(objects.JoinToken(meta=objects.Meta(id="not for hosts"))))
        assert await world.longest_silence_s(60) <= 1
        assert world.written == written
        assert world.connection.connected
        assert trio.current_time() - world.acknowledged_s <= 1
        assert world.all_stand_at == world.model.store.revision

    in_session(body)


def test_where_datagrams_are_dropped_the_stream_carries_the_heartbeats() -> None:
    async def body(world: World) -> None:
        world.datagrams_pass = False
        assert await world.longest_silence_s(120) <= 1.25
        assert world.connection.connected
        assert len(world.pulses) < 10
        world.datagrams_pass = True
        await trio.sleep(130)
        written = world.written
        await trio.sleep(10)
        assert world.written == written

    in_session(body)


@pytest.mark.parametrize("sender", ["leader", "host"])
@pytest.mark.parametrize(("datagrams_pass", "seconds"), [(True, STUCK_S + 1.5), (False, 3.5)])
def test_a_stream_that_loses_a_message_is_replaced(sender: str, datagrams_pass: bool, seconds: float) -> None:
    async def body(world: World) -> None:
        world.datagrams_pass = datagrams_pass
        await trio.sleep(2)
        world.stream_stuck = True
        if sender == "leader":
            world.model.apply(TransactionBuilder().put(objects.Policy(meta=objects.Meta(id="policy"))))
        else:
            world.reports.images(["sha256:new"])
        await trio.sleep(seconds)
        assert not world.connection.connected and world.opened == 2

    in_session(body)


def test_a_pulse_counts_once_and_only_with_the_key_of_its_session() -> None:
    async def body(world: World) -> None:
        world.datagrams_pass = False
        await trio.sleep(0.6)
        held = world.pulses[-1]
        forged = heartbeats.write_heartbeat(bytes(heartbeats.KEY_BYTES), NODE, heartbeats.HeartbeatDatagram(99, 2, 2))
        damaged = [held[:at] + bytes([held[at] ^ 1]) + held[at + 1 :] for at in range(len(held))]
        for wrong in (forged, world.pulses[-2], *damaged, *(held[:length] for length in range(len(held)))):
            assert world.sessions.answer_heartbeat(wrong) is None
        assert world.sessions.answer_heartbeat(held) is not None
        assert world.sessions.answer_heartbeat(held) is None

    in_session(body)


def test_a_leader_out_of_office_answers_no_pulse() -> None:
    async def body(world: World) -> None:
        acknowledged_s = world.acknowledged_s
        world.sessions.close()
        await trio.sleep(5)
        assert world.acknowledged_s == acknowledged_s
        assert not world.connection.connected

    in_session(body)


def test_a_leader_that_was_removed_learns_it_from_its_own_session() -> None:
    async def body(world: World) -> None:
        world.model.apply(TransactionBuilder().delete(world.model.store.get(objects.Node, NODE)))
        world.sessions.end(NODE)
        await trio.sleep(1)
        assert world.was_removed

    in_session(body)


def test_news_waits_for_the_commit_of_the_news_before_and_heartbeats_go_on() -> None:
    async def body(world: World) -> None:
        for number in range(200):
            world.datagrams_pass = number < 100
            world.reports.images([f"sha256:{number}"])
            assert await world.longest_silence_s(0.1) <= 1.25
        assert world.sessions.reports_waiting() == 1
        assert world.connection.connected and trio.current_time() - world.acknowledged_s <= 1.25

    in_session(body)


@pytest.mark.parametrize("sender", ["leader", "host"])
def test_a_long_heartbeat_hides_no_stuck_stream(sender: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("daemon.leader.sessions.heartbeat_ms_of", lambda *_: 5000)

    async def body(world: World) -> None:
        assert 4 < await world.longest_silence_s(30) <= 5
        assert world.connection.connected and len(world.pulses) <= 8
        world.stream_stuck = True
        if sender == "leader":
            world.model.apply(TransactionBuilder().put(objects.Policy(meta=objects.Meta(id="policy"))))
        else:
            world.reports.images(["sha256:new"])
        await trio.sleep(20.1)
        assert not world.connection.connected

    in_session(body)


def test_a_pulse_that_crosses_an_instruction_costs_one_heartbeat_on_the_stream() -> None:
    async def body(world: World) -> None:
        await trio.sleep(0.4)
        world.datagrams_pass = False
        await trio.sleep(0.2)
        world.sessions._sessions[NODE].notify()
        world.datagrams_pass, written = True, world.written
        await trio.sleep(10)
        assert world.written == written + 1

    in_session(body)


def test_a_worker_that_has_moved_is_accepted_before_it_counts_as_down() -> None:
    async def main() -> None:
        writer = SimpleNamespace(store=ClusterModel(1).store)
        sessions = Sessions(writer, trio.current_time, lambda: 1, heartbeat_s=30, down_s=60)
        await sessions._refuse_copy(NODE, Origin("192.0.2.9"))
        assert 30 < trio.current_time() < 60

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


@pytest.mark.parametrize("delay_s", [0.4, 2, 6])
def test_a_slow_leader_keeps_its_session_and_gets_no_more_work(delay_s: float) -> None:
    async def body(world: World) -> None:
        world.delay_s = delay_s
        written = world.written
        await trio.sleep(120)
        assert world.connection.connected and world.opened == 1
        assert world.written <= written + 2

    in_session(body)


def test_a_silent_leader_is_given_up_in_the_end() -> None:
    async def body(world: World) -> None:
        world.delay_s = 1000
        await trio.sleep(4)
        assert not world.connection.connected and world.opened == 1
        await trio.sleep(PATIENCE_S_MAX)
        assert world.opened == 2

    in_session(body)


@pytest.mark.parametrize("datagrams_pass", [True, False])
def test_a_leader_that_hears_no_majority_extends_no_lease(datagrams_pass: bool) -> None:
    async def body(world: World) -> None:
        world.datagrams_pass, world.may_be_deposed = datagrams_pass, True
        before_s, written = world.acknowledged_s, world.written
        await trio.sleep(6)
        assert world.acknowledged_s == before_s
        assert world.written == written + (not datagrams_pass)
        world.may_be_deposed = False
        await trio.sleep(3)
        assert trio.current_time() - world.acknowledged_s <= 1.5
        assert world.opened == 1

    in_session(body)
