"""The real and the simulated pings find the same hosts silent."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from dataclasses import replace
from operator import attrgetter
from pathlib import Path

import pytest

from net.model import DesiredNetwork
from net.probes.pings import Pings
from tests.net import world
from tests.simulated.contracts.signatures import assert_same_signatures
from tests.simulated.world.host import Host
from tests.simulated.world.kernel import traffic
from tests.simulated.world.kernel.network import SimulatedNetwork
from tests.simulated.world.kernel.pings import SimulatedPings
from tests.simulated.world.links import Links
from tests.simulated.world.simulation import Simulation, simulated

ONE = world.FRONTENDS[1]  # its only task is on the third host
THIRD = world.HOSTS[2]


class FakeHosts:
    def __init__(self, simulation: Simulation, folder: Path) -> None:
        self._simulation, self._links = simulation, Links(simulation)
        self._hosts = [Host(simulation, self._links, each.ordinal, folder) for each in world.HOSTS]
        known = tuple(replace(each, address=host.address) for each, host in zip(world.HOSTS, self._hosts, strict=True))
        config = replace(world.CONFIG, ipv6_prefix="")
        for host, local in zip(self._hosts, known, strict=True):
            host.process = host.new_process("fairwayd")
            network = SimulatedNetwork(host, host.process, None)
            host.process.start(network.run)
            simulation.sleep(0)
            desired = DesiredNetwork(config, local, known, world.FRONTENDS, world.ENDPOINTS, world.NETWORKS)
            simulation.call(network.apply, desired)
        self.heal = self._links.heal

    def wait(self, condition: Callable[[], object], what: str) -> None:
        until_s = self._simulation.now_s + world.DEADLINE_SECONDS
        while not condition():
            assert self._simulation.now_s < until_s, what
            self._simulation.sleep(0.02)

    def call(self, name: str) -> object:
        return attrgetter(name)(self._hosts[0].kernel.network)

    def connect(self) -> None:
        with contextlib.suppress(ConnectionError):
            traffic.request(self._hosts[0], ONE.service_id)

    def cut(self) -> None:
        self._links.partition(self._hosts[2:])

    def ignore_pings(self) -> None:
        self._hosts[2].kernel.ignores_pings = True


class RealHosts:
    def __init__(self, made: world.World) -> None:
        self._world, self.call, self.wait = made, made.hosts[0].call, world.wait_until

    def connect(self) -> None:
        with contextlib.suppress(OSError):
            world.connect(self._world.tasks["web1"], ONE.vip, timeout=0.05).close()

    def cut(self) -> None:
        world.shell(self._world.switch, "ip link set p3 nomaster")

    def heal(self) -> None:
        world.shell(self._world.switch, "ip link set p3 master br0")

    def ignore_pings(self) -> None:
        self._world.hosts[2].shell(
            "nft 'add table ip other; add chain ip other in { type filter hook input priority 0; };"
            " add rule ip other in icmp type echo-request drop'"
        )


Hosts = FakeHosts | RealHosts


@pytest.fixture(params=["fake", pytest.param("real", marks=pytest.mark.root)])
def hosts(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Hosts]:
    """The first host has sent traffic to the third, which has answered its pings."""
    with contextlib.ExitStack() as stack:
        if request.param == "fake":
            made = FakeHosts(stack.enter_context(simulated(1)), tmp_path)
        else:
            made = RealHosts(stack.enter_context(world.running_world(tmp_path)))

        def answering() -> set[str]:
            made.connect()
            return {*made.call("silent_hosts._silence._round_trip_s")}

        made.wait(lambda: THIRD.tunnel_address in answering(), "the third host has answered")
        yield made


def silent(hosts: Hosts) -> frozenset[str]:
    hosts.connect()
    return hosts.call("silent_hosts.node_ids")


def test_the_fake_has_the_real_signatures() -> None:
    assert_same_signatures(SimulatedPings, Pings)


def test_a_host_is_silent_while_it_is_cut_off(hosts: Hosts) -> None:
    hosts.cut()
    hosts.wait(lambda: silent(hosts) == {THIRD.node_id}, "it is silent")
    hosts.heal()
    hosts.wait(lambda: not silent(hosts), "it is back")


def test_the_suspicion_of_a_host_that_drops_pings_ends_by_a_probe(hosts: Hosts) -> None:
    def suspicions() -> int:
        hosts.connect()
        return hosts.call("counters.silent_host_count")

    before = suspicions()
    hosts.ignore_pings()
    hosts.wait(lambda: suspicions() > before, "it was suspected")  # which may end between two polls
    hosts.wait(lambda: not silent(hosts), "its daemon has answered")
