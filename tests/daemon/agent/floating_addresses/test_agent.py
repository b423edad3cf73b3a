"""When a host holds a floating address: given by the cluster, and only while it counts as up."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from typing import ParamSpec, TypeVar

import pytest
import trio
from trio.testing import MockClock

from daemon.agent.floating_addresses.agent import FloatingAgent
from daemon.agent.floating_addresses.failsafe import Failsafe, is_cut_off
from daemon.node.host.view import HostView
from proto import objects_pb2 as objects
from proto.host_pb2 import HostItem, HostState

P = ParamSpec("P")
T = TypeVar("T")
ADDRESS = "198.51.100.77"
LEASE_S = 3.0


class Kernel:
    """Keeps lifetimes by trio's clock, as the real one does by its own."""

    def __init__(self) -> None:
        self.until_s: dict[str, float] = {}
        self.taken = 0
        self.rival_mac = ""

    @property
    def held(self) -> frozenset[str]:
        return frozenset(self.until_s)

    def hold(self, wanted: Mapping[str, int], underlay_address: str) -> tuple[list[str], list[str]]:
        assert underlay_address == "192.0.2.1"
        now_s = trio.current_time()
        taken = [address for address, seconds in wanted.items() if seconds and self.until_s.get(address, 0) <= now_s]
        self.until_s = {
            address: now_s + seconds if seconds else self.until_s[address] for address, seconds in wanted.items()
        }
        self.taken += len(taken)
        return taken, []

    def has(self) -> bool:
        return self.until_s.get(ADDRESS, 0.0) > trio.current_time()

    def announce(self, address: str) -> None:
        assert address == ADDRESS

    def adopt(self, addresses: Collection[str]) -> None:
        """What is in `until_s` counts as held already."""

    def rival(self, address: str, seconds: float) -> str:
        return self.rival_mac


@pytest.fixture
def kernel(monkeypatch: pytest.MonkeyPatch) -> Iterator[Kernel]:
    made = Kernel()
    monkeypatch.setattr(trio.to_thread, "run_sync", at_once)
    yield made


async def at_once(function: Callable[P, T], *arguments: P.args, **named: P.kwargs) -> T:
    """In place of a thread, for which the clock of these tests would not wait."""
    await trio.lowlevel.checkpoint()
    return function(*arguments, **named)


def view_of(holder: str) -> HostView:
    view = HostView()
    node = objects.Node(meta=objects.Meta(id="me"), address="192.0.2.1")
    lease = objects.Lease(holder_id=holder, kind=objects.Lease.KIND_FLOATING_ADDRESS)
    items = [HostItem(key="node/me", node=node), HostItem(key=f"floating/{ADDRESS}", floating=lease)]
    view.apply(HostState(complete=True, revision=1, put=items))
    return view


def test_it_is_held_from_the_first_acknowledgement_to_the_end_of_the_lease(kernel: Kernel) -> None:
    async def main() -> None:
        agent = FloatingAgent(kernel, view_of("me"), "me", LEASE_S)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(agent.run)
            await trio.sleep(1.0)
            assert not kernel.has()  # nothing was heard of the leader
            for _ in range(3):
                agent.acknowledged(trio.current_time())
                await trio.sleep(1.0)
                assert kernel.has()
            assert kernel.taken == 1
            sent_s = trio.current_time()
            agent.acknowledged(sent_s)
            while kernel.has() or kernel.held:
                await trio.sleep(0.05)
            assert 1.5 <= trio.current_time() - sent_s < LEASE_S
            await trio.sleep(1.0)
            assert not kernel.held
            agent.acknowledged(trio.current_time())
            await trio.sleep(0.3)
            assert kernel.has()
            nursery.cancel_scope.cancel()

    trio.run(main, clock=MockClock(autojump_threshold=0))


def test_what_is_given_to_another_goes_at_once(kernel: Kernel) -> None:
    async def main() -> None:
        view = view_of("me")
        agent = FloatingAgent(kernel, view, "me", LEASE_S)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(agent.run)
            agent.acknowledged(trio.current_time())
            agent.changed()
            await trio.sleep(0.2)
            assert kernel.has()
            lease = objects.Lease(holder_id="other", kind=objects.Lease.KIND_FLOATING_ADDRESS)
            view.apply(HostState(revision=2, put=[HostItem(key=f"floating/{ADDRESS}", floating=lease)]))
            agent.changed()
            await trio.sleep(0.2)
            assert not kernel.held
            nursery.cancel_scope.cancel()

    trio.run(main, clock=MockClock(autojump_threshold=0))


@pytest.mark.parametrize(
    ("voters", "reached", "leaders", "cut_off"),
    [
        ("a", "a", "", False),
        ("a", "", "", True),
        ("ab", "a", "", False),  # the other one has no majority
        ("abc", "abc", "c", False),
        ("abc", "ab", "", False),
        ("abc", "ab", "c", True),
        ("abc", "a", "", True),
        ("abc", "a", "a", True),
        ("abc", "abc", "d", True),  # a voter that this host has not heard of
        ("", "", "", True),
    ],
)
def test_who_is_cut_off(voters: str, reached: str, leaders: str, cut_off: bool) -> None:
    assert is_cut_off(voters, reached, leaders) == cut_off


class Voters:
    """Three of them, whose daemons are silent unless they follow `leader`."""

    def __init__(self) -> None:
        self.reached, self.leader = {"a", "b", "c"}, ""

    async def answers(self, address: str, port: int, timeout_s: float) -> bool:
        await trio.sleep(0 if address in self.reached else timeout_s)
        return address in self.reached

    async def leader_of(self, voter: objects.Node) -> str:
        if not self.leader:
            await trio.sleep_forever()
        return self.leader


Story = Callable[[FloatingAgent, Voters], Awaitable[None]]


def with_voters(kernel: Kernel, story: Story, names: tuple[str, ...] = ("a", "b", "c")) -> None:
    view, voters = view_of("me"), Voters()
    nodes = [
        objects.Node(meta=objects.Meta(id=each), address="192.0.2.1" if each == "me" else each, voter=True)
        for each in names
    ]
    view.apply(HostState(revision=2, put=[HostItem(key=f"node/{each.meta.id}", node=each) for each in nodes]))

    async def main() -> None:
        agent = FloatingAgent(kernel, view, "me", LEASE_S, Failsafe(voters.leader_of, voters))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(agent.run)
            await trio.sleep(0.01)
            await story(agent, voters)
            nursery.cancel_scope.cancel()

    trio.run(main, clock=MockClock(autojump_threshold=0))


async def stays(kernel: Kernel, there: bool, seconds: float) -> None:
    for _ in range(int(20 * seconds)):
        await trio.sleep(0.05)
        assert kernel.has() == there


def test_it_stays_while_only_the_leader_is_silent(kernel: Kernel) -> None:
    async def story(agent: FloatingAgent, voters: Voters) -> None:
        await stays(kernel, False, 5)  # it never had it
        agent.acknowledged(trio.current_time())
        await stays(kernel, True, 60)
        voters.reached = {"a"}
        await trio.sleep(LEASE_S)
        await stays(kernel, False, 10)
        voters.reached = {"a", "b"}
        await stays(kernel, False, 0.6)  # one probe is not enough
        await trio.sleep(1.5)
        await stays(kernel, True, 10)
        voters.leader = "c"
        await trio.sleep(LEASE_S)
        voters.leader = ""  # too slow to say it again
        await stays(kernel, False, 10)

    with_voters(kernel, story)


def test_it_yields_to_another_holder_until_the_leader_answers(kernel: Kernel) -> None:
    async def story(agent: FloatingAgent, voters: Voters) -> None:
        agent.acknowledged(trio.current_time())
        await stays(kernel, True, 10)
        kernel.rival_mac = "02:00:00:00:00:09"
        await trio.sleep(1.0)
        assert not kernel.has()
        kernel.rival_mac = ""
        await stays(kernel, False, 10)
        agent.acknowledged(trio.current_time())
        await stays(kernel, True, 10)

    with_voters(kernel, story)


def test_a_restarted_daemon_keeps_what_is_still_there(kernel: Kernel) -> None:
    async def story(agent: FloatingAgent, voters: Voters) -> None:
        await stays(kernel, True, 10)

    kernel.until_s[ADDRESS] = 1.0
    with_voters(kernel, story)


def test_on_the_only_voter_it_outlasts_the_daemon(kernel: Kernel) -> None:
    async def story(agent: FloatingAgent, voters: Voters) -> None:
        agent.acknowledged(trio.current_time())
        await trio.sleep(0.1)
        assert kernel.until_s[ADDRESS] > trio.current_time() + 20

    with_voters(kernel, story, ("me",))
