"""A member behaves the same with a thread and TLS on loopback as on a simulated host."""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest
import trio

from daemon.node.identity import keys
from daemon.node.identity.certificates import NODE_LIFETIME_DAYS, CertificateAuthority, load_certificate
from daemon.node.identity.identity import Identity, Membership
from daemon.node.identity.tls import NodeTls
from daemon.node.ids import new_id
from proto.process import clock
from raft.link import TlsConnection
from raft.member import Member, NotLeader, Peer, RaftSettings, Unavailable
from raft.readiness import Readiness, Waker
from raft.recovery import read_member
from raft.system import System
from tests.raft.members import STEADY, free_port, names, until, write
from tests.simulated.contracts.signatures import assert_same_signatures
from tests.simulated.world.consensus.descriptors import FakeBell, FakeReadiness
from tests.simulated.world.consensus.line import FakeLine
from tests.simulated.world.consensus.system import FakeSystem
from tests.simulated.world.host import Host
from tests.simulated.world.links import Links
from tests.simulated.world.simulation import Simulation, current_process, simulated

DAY_MS = 86_400_000


class RealHosts:
    """Each has an address of its own on loopback. Members are numbered from 1; the first founds the cluster."""

    def __init__(self, folder: Path, nursery: trio.Nursery) -> None:
        self.folder, self.port = folder, free_port()
        self.addresses = {number: f"127.0.0.{number}" for number in (1, 2, 3)}
        self.members: dict[int, Member] = {}
        self._nursery, self._cluster_id = nursery, new_id()
        self._authority = CertificateAuthority.create(self._cluster_id, clock.unix_ms() - 400 * DAY_MS)
        self._identities: dict[int, Identity] = {}
        self._issuers: dict[int, CertificateAuthority] = {}
        self._running: dict[int, tuple[trio.CancelScope, trio.Event]] = {}
        self._taken = socket.socket()
        for number in self.addresses:
            self.issue(number)

    def issue(self, number: int, *, foreign: bool = False, age_days: int = 0) -> None:
        """Gives the member a new key and certificate."""
        key, issued_ms = keys.new_private_key(), clock.unix_ms() - age_days * DAY_MS
        authority = CertificateAuthority.create(self._cluster_id, issued_ms) if foreign else self._authority
        certificate = load_certificate(authority.sign_node(key.public_key(), self._cluster_id, issued_ms))
        membership = Membership(self._cluster_id, "test", keys.node_id_of(key.public_key()), "", False, "")
        identity = Identity(
            self.folder / f"keys-{number}", membership, key, certificate, self._authority.certificate_pem(), None
        )
        identity.write_keys()
        self._identities[number], self._issuers[number] = identity, authority

    def trust_issuer(self, number: int, of: int) -> None:
        """In addition to the cluster's CA."""
        self._identities[number].trust(self._authority.certificate_pem() + self._issuers[of].certificate_pem())

    def peer(self, number: int) -> Peer:
        return Peer(self._identities[number].node_id, self.addresses[number], self.port)

    def state_folder(self, number: int) -> Path:
        return self.folder / f"raft-{number}"

    async def start(self, number: int, knows: tuple[int, ...] = (1, 2, 3), **limits: int) -> Member:
        me = self.peer(number)
        settings = RaftSettings(
            self.state_folder(number), me.node_id, me.address, me.port, number == 1, me.address, **STEADY | limits
        )
        scope, ended = self._running[number] = trio.CancelScope(), trio.Event()
        started = trio.Event()

        async def run() -> None:
            tls = NodeTls(self._identities[number])
            member = self.members[number] = self._member(number, settings, [self.peer(each) for each in knows], tls)
            with scope:
                async with trio.open_nursery() as nursery:
                    await nursery.start(member.run)
                    started.set()
            ended.set()

        self._spawn(number, run)
        await started.wait()
        return self.members[number]

    async def stop(self, number: int) -> None:
        scope, ended = self._running[number]
        scope.cancel()
        await ended.wait()

    async def form(self, **limits: int) -> list[Member]:
        """Three voters, of which the first leads."""
        members = [await self.start(number, **limits) for number in (3, 2, 1)][::-1]
        for number in (2, 3):
            await members[0].add_voter(self.peer(number))
        return members

    def connected(self, number: int, to: int) -> bool:
        return any(
            each.connected and each.node_id == self.peer(to).node_id for each in self.members[number].status().peers
        )

    def move(self, number: int) -> None:
        self.addresses[number] = "127.0.0.9"

    def take_port(self, number: int) -> None:
        self._taken.bind((self.addresses[number], self.port))
        self._taken.listen()

    def release_port(self) -> None:
        self._taken.close()

    def _spawn(self, number: int, run: Callable[[], Awaitable[None]]) -> None:
        self._nursery.start_soon(run)

    def _member(self, number: int, settings: RaftSettings, known: list[Peer], tls: NodeTls) -> Member:
        return Member(settings, known, tls)


class SimulatedHosts(RealHosts):
    def __init__(self, folder: Path, simulation: Simulation) -> None:
        self.links = Links(simulation)
        self.hosts = {number: Host(simulation, self.links, number, folder) for number in (1, 2, 3)}
        clock.use(self.hosts[1].clock)
        super().__init__(folder, simulation.nursery)
        self.addresses = {number: host.address for number, host in self.hosts.items()}

    def move(self, number: int) -> None:
        self.addresses[number] = "198.18.0.9"
        self.hosts[number].wires.change_address(self.addresses[number])

    def take_port(self, number: int) -> None:
        self.hosts[number].wires.owner(None).listen(self.port, lambda _: None)

    def release_port(self) -> None:
        super().release_port()
        for host in self.hosts.values():
            host.wires.owner(None).stop_listening(self.port)

    def _spawn(self, number: int, run: Callable[[], Awaitable[None]]) -> None:
        host = self.hosts[number]
        host.process = host.new_process("member")
        host.process.start(run)

    def _member(self, number: int, settings: RaftSettings, known: list[Peer], tls: NodeTls) -> Member:
        return self.hosts[number].raft.new_member(current_process(), settings, known, tls)


Scenario = Callable[[RealHosts], Awaitable[None]]
Run = Callable[[Scenario], None]


@pytest.fixture(params=["real", "simulated"])
def run(request: pytest.FixtureRequest, tmp_path: Path, seed: int) -> Run:
    async def play(scenario: Scenario, make: Callable[[], RealHosts]) -> None:
        hosts = make()
        try:
            await scenario(hosts)
        finally:
            hosts.release_port()

    async def on_loopback(scenario: Scenario) -> None:
        async with trio.open_nursery() as nursery:
            await play(scenario, lambda: RealHosts(tmp_path, nursery))
            nursery.cancel_scope.cancel()

    def in_simulation(scenario: Scenario) -> None:
        with simulated(seed) as simulation:
            simulation.call(play, scenario, lambda: SimulatedHosts(tmp_path, simulation))

    return in_simulation if request.param == "simulated" else lambda scenario: trio.run(on_loopback, scenario)


@pytest.mark.parametrize(
    ("fake", "real"), [(FakeSystem, System), (FakeLine, TlsConnection), (FakeBell, Waker), (FakeReadiness, Readiness)]
)
def test_fakes_have_the_real_signatures(fake: type, real: type) -> None:
    assert_same_signatures(fake, real)


def test_writes_reach_every_voter_and_its_file(run: Run) -> None:
    async def scenario(hosts: RealHosts) -> None:
        members = await hosts.form()
        await write(members[0], "one")
        await members[0].read_barrier()
        assert names(members[0]) == ["one"]
        assert names(read_member(hosts.state_folder(1))) == ["one"]
        await until(lambda: all(names(member) == ["one"] for member in members))
        with pytest.raises(NotLeader) as refused:
            await write(members[1], "two")
        assert refused.value.leader_id == hosts.peer(1).node_id

    run(scenario)


def test_a_stopped_voter_is_disconnected_and_catches_up_after_its_restart(run: Run) -> None:
    async def scenario(hosts: RealHosts) -> None:
        leader, _, third = await hosts.form()
        await write(leader, "one")
        await until(lambda: names(third) == ["one"])
        await hosts.stop(3)
        assert third.status().role == "stopped"
        await until(lambda: not hosts.connected(1, to=3))
        await write(leader, "two")
        third = await hosts.start(3)
        assert "one" in names(third)
        await until(lambda: names(third) == ["one", "two"] and hosts.connected(1, to=3))

    run(scenario)


def test_the_others_elect_a_leader_when_the_leaders_connections_close(run: Run) -> None:
    async def scenario(hosts: RealHosts) -> None:
        hour_ms = 3_600_000  # so no election comes from a timeout
        _, *others = await hosts.form(election_ms_min=hour_ms, election_ms_max=2 * hour_ms)
        await until(lambda: all(hosts.connected(one, to) for one, to in ((2, 1), (3, 1), (2, 3), (3, 2))))
        await hosts.stop(1)
        await until(lambda: any(member.status().role == "leader" for member in others))

    run(scenario)


def test_leadership_is_transferred_and_the_old_leader_removed(run: Run) -> None:
    async def scenario(hosts: RealHosts) -> None:
        first, second, _ = await hosts.form()
        await until(lambda: hosts.connected(2, to=1) and hosts.connected(2, to=3) and hosts.connected(3, to=2))
        await first.transfer_leadership(hosts.peer(2).node_id)
        await until(lambda: second.status().role == "leader" and all(p.lag_entries == 0 for p in second.status().peers))
        await second.remove_voter(hosts.peer(1).node_id)
        assert set(second.status().voters) == {hosts.peer(2).node_id, hosts.peer(3).node_id}

    run(scenario)


def test_a_learner_behind_the_compacted_log_gets_a_snapshot(run: Run) -> None:
    async def scenario(hosts: RealHosts) -> None:
        limits = {"log_entries_kept_max": 2, "state_flush_objects": 1, "snapshot_chunk_bytes": 100}
        leader, learner = await hosts.start(1, **limits), await hosts.start(2, **limits)
        for number in range(10):
            await write(leader, f"tenant-{number}")
        batches = learner.store.watch()
        await leader.follow(hosts.peer(2), wanted=True)
        await until(lambda: names(learner) == names(leader))
        assert (await anext(batches)).resync
        assert learner.status().role == "learner"

    run(scenario)


def test_a_voter_is_followed_to_its_new_address(run: Run) -> None:
    async def scenario(hosts: RealHosts) -> None:
        leader, *_ = await hosts.form()
        await write(leader, "one")
        await until(lambda: names(hosts.members[3]) == ["one"])
        await hosts.stop(3)
        await until(lambda: not hosts.connected(1, to=3))
        hosts.move(3)
        third = await hosts.start(3)
        await write(leader, "two")
        await until(lambda: names(third) == ["one", "two"])

    run(scenario)


def test_an_unknown_peer_is_refused_until_it_is_announced_and_after_it_is_forgotten(
    run: Run, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario(hosts: RealHosts) -> None:
        leader, learner = await hosts.start(1), await hosts.start(2, knows=(3,))
        await write(leader, "one")
        await leader.follow(hosts.peer(2), wanted=True)
        await until(lambda: f"refused {hosts.peer(1).node_id}" in caplog.text)
        assert names(learner) == []
        learner.update_peer_address(hosts.peer(1))
        await until(lambda: names(learner) == ["one"])
        await leader.follow(hosts.peer(2), wanted=False)
        leader.forget_peer(hosts.peer(2).node_id)
        await until(lambda: f"refused {hosts.peer(2).node_id}" in caplog.text)

    run(scenario)


@pytest.mark.parametrize("flaw", [{"foreign": True}, {"age_days": NODE_LIFETIME_DAYS + 1}], ids=["foreign", "expired"])
def test_a_bad_certificate_is_refused(run: Run, caplog: pytest.LogCaptureFixture, flaw: dict[str, int]) -> None:
    async def scenario(hosts: RealHosts) -> None:
        hosts.issue(1, **flaw)
        leader, learner = await hosts.start(1), await hosts.start(2)
        await write(leader, "one")
        await leader.follow(hosts.peer(2), wanted=True)
        await until(
            lambda: "no certificate of this cluster, or no TLS at all (CERTIFICATE_VERIFY_FAILED)" in caplog.text
        )
        assert names(learner) == []

    run(scenario)


def test_each_ca_of_a_bundle_is_trusted(run: Run) -> None:
    async def scenario(hosts: RealHosts) -> None:
        hosts.issue(1, foreign=True)
        hosts.trust_issuer(2, of=1)
        leader, learner = await hosts.start(1), await hosts.start(2)
        await write(leader, "one")
        await leader.follow(hosts.peer(2), wanted=True)
        await until(lambda: names(learner) == ["one"])

    run(scenario)


def test_another_member_at_the_address_gets_nothing(run: Run, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", "raft")

    async def scenario(hosts: RealHosts) -> None:
        leader, third = await hosts.start(1, knows=()), await hosts.start(3)
        await write(leader, "one")
        await leader.follow(Peer(hosts.peer(2).node_id, hosts.addresses[3], hosts.port), wanted=True)
        await until(lambda: f"is {hosts.peer(3).node_id}, not {hosts.peer(2).node_id}" in caplog.text)
        assert names(third) == []

    run(scenario)


def test_a_taken_port_stops_the_member_until_it_is_free(run: Run) -> None:
    async def scenario(hosts: RealHosts) -> None:
        hosts.take_port(1)
        member = await hosts.start(1)
        with pytest.raises(Unavailable, match="cannot listen"):
            await write(member, "one")
        hosts.release_port()
        await until(lambda: member.status().role == "leader")

    run(scenario)


def test_a_damaged_file_stops_the_member(run: Run) -> None:
    async def scenario(hosts: RealHosts) -> None:
        hosts.state_folder(1).mkdir()
        (hosts.state_folder(1) / "cluster.sqlite").write_bytes(b"garbage" * 1000)
        status = (await hosts.start(1)).status()
        assert status.role == "stopped" and "cannot be opened" in status.error

    run(scenario)
