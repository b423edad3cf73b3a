"""The simulated kernel behaves like the real one: network, sockets of tasks, floating addresses."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio

from net.errors import NetworkError
from net.model import Balance, DesiredNetwork, LocalTask
from net.netlink.namespaces import within_namespace
from net.overlay.floating import FloatingAddresses
from net.overlay.site_tunnel import SiteTunnel
from net.probes import attempts
from net.tasks.inside import InsideTasks
from net.tasks.sockets import TaskSockets
from proto import objects_pb2 as objects
from runtime.model import ContainerRequest
from tests.net import world
from tests.net.held_namespaces import HeldNamespaces
from tests.net.one_host import UNDERLAY
from tests.simulated.contracts.signatures import assert_same_signatures
from tests.simulated.world.containerd.container import Container
from tests.simulated.world.host import Host
from tests.simulated.world.kernel import traffic
from tests.simulated.world.kernel.floating import SimulatedFloatingAddresses
from tests.simulated.world.kernel.inside import SimulatedInsideTasks, Sockets
from tests.simulated.world.kernel.network import BEFORE_APPLY_S, SimulatedNetwork
from tests.simulated.world.links import Links
from tests.simulated.world.simulation import simulated
from tests.simulated.world.sites import SimulatedSiteTunnel

KINDS = ["fake", pytest.param("real", marks=pytest.mark.root)]
NO_PROCESS = 2**22 + 1_000_000
PORT = 80
WEB = replace(world.FRONTENDS[0], balance=Balance("round-robin"))
ONE, TWO = (world.endpoint("web", slot, 1, f"10.112.1.1{slot}", "A") for slot in (1, 2))
DESIRED = DesiredNetwork(
    replace(world.CONFIG, ipv6_prefix=""),
    world.HOSTS[0],
    world.HOSTS,
    (WEB,),
    (ONE, TWO),
    world.NETWORKS,
    tuple(LocalTask(each.task_id, each.address, each.networks, service_id=WEB.service_id) for each in (ONE, TWO)),
)


@contextlib.contextmanager
def simulated_host(folder: Path) -> Iterator[Host]:
    with simulated(1) as simulation:
        yield Host(simulation, Links(simulation), 1, folder)


def running_container(host: Host, task_id: str) -> Container:
    request = ContainerRequest(task_id, "", objects.ContainerSpec(), objects.Resources())
    container = host.containerd.containers[task_id] = Container(host.containerd, request, {})
    container.state, container.pid = "running", 2**22 + len(host.containerd.containers)
    return container


def test_the_fakes_have_the_real_signatures() -> None:
    assert_same_signatures(SimulatedInsideTasks, InsideTasks)
    assert_same_signatures(Sockets, TaskSockets, missing=("of_process", "within", "close"))
    assert_same_signatures(SimulatedFloatingAddresses, FloatingAddresses)
    assert_same_signatures(SimulatedSiteTunnel, SiteTunnel)


# ---- the network ------------------------------------------------------------------------------------------


class FakeNetwork:
    def __init__(self, host: Host) -> None:
        self._host = host
        self.wait = host.simulation.wait
        self.flush_rules = host.kernel.flush_rules
        self.restart()

    def restart(self) -> None:
        host = self._host
        if host.process is not None:
            host.process.kill()
        host.process = host.new_process("fairwayd")
        self._network = SimulatedNetwork(host, host.process, None)
        host.process.start(self._network.run)
        host.simulation.sleep(0)

    def restart_while_applying(self, desired: DesiredNetwork) -> None:
        """The daemon has taken in `desired`, but has not programmed the kernel yet."""
        self._host.process.start(partial(self._network.apply, desired))
        self._host.simulation.sleep(BEFORE_APPLY_S[0] / 2)
        assert self._network.desired is desired
        self.restart()

    def call(self, method: str, *arguments: Any) -> Any:
        async def ask() -> Any:
            result = getattr(self._network, method)
            result = result(*arguments) if callable(result) else result
            return await result if hasattr(result, "__await__") else result

        return self._host.simulation.call(ask)

    def serve(self, task_id: str, _namespace: Path) -> None:
        running_container(self._host, task_id).open_port(PORT)

    def ask(self) -> str:
        return traffic.request(self._host, WEB.service_id, PORT).id

    def connect(self) -> Callable[[], None]:
        return traffic.Connection(self._host, WEB.service_id, PORT).close

    def resolve(self, name: str) -> list[str]:
        return self._host.kernel.resolve(name)

    def listen(self, port: int) -> None:
        self._host.kernel.listen("server", port)

    def has_rules(self) -> bool:
        return self._host.kernel.applied is not None


class RealNetwork:
    def __init__(self, process: world.HostProcess, stack: contextlib.ExitStack) -> None:
        self._process, self._stack = process, stack
        self.call, self.restart, self.wait = process.call, process.restart, world.wait_until

    def restart_while_applying(self, _desired: DesiredNetwork) -> None:
        """The real kernel knows nothing of a change before its transaction."""
        self.restart()

    def flush_rules(self) -> None:
        self._process.shell("nft flush ruleset")

    def serve(self, task_id: str, namespace: Path) -> None:
        self._stack.callback(world.Server(namespace, task_id, PORT).close)

    def ask(self) -> str:
        return world.ask(self._process.namespace, WEB.vip)[0]

    def connect(self) -> Callable[[], None]:
        connection = self._stack.enter_context(world.connect(self._process.namespace, WEB.vip))
        connection.recv(100)

        def use() -> None:
            connection.sendall(b"?")
            assert connection.recv(1) == b"?"

        return use

    def resolve(self, name: str) -> list[str]:
        return sorted(trio.run(attempts.resolve, self._process.namespace, name).addresses)

    def listen(self, port: int) -> None:
        self._stack.enter_context(within_namespace(self._process.namespace, lambda: socket.create_server(("", port))))

    def has_rules(self) -> bool:
        return "fairway" in self._process.shell("nft list tables")


Network = FakeNetwork | RealNetwork


@pytest.fixture(params=KINDS)
def network(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Network]:
    """With a service of two tasks that listen."""
    with contextlib.ExitStack() as stack:
        if request.param == "fake":
            made = FakeNetwork(stack.enter_context(simulated_host(tmp_path)))
        else:
            process = world.HostProcess(tmp_path, [])
            stack.callback(process.stop)
            process.shell(UNDERLAY)
            process.start()
            made = RealNetwork(process, stack)
        stack.callback(made.call, "remove")
        made.call("apply", DESIRED)
        for task in DESIRED.tasks:
            made.serve(task.task_id, made.call("create_task_network", task.task_id, task.address))
        yield made


def answering(network: Network) -> set[str]:
    return {network.ask() for _ in range(20)}


def test_only_ready_endpoints_get_new_connections_and_names(network: Network) -> None:
    assert answering(network) == {"web1", "web2"}
    assert network.resolve("web.shop.fairway.internal") == [WEB.vip]
    network.call("apply", replace(DESIRED, endpoints=(replace(ONE, ready=False), TWO)))
    assert answering(network) == {"web2"}
    assert network.resolve("tasks.web.shop.fairway.internal") == [TWO.address]
    assert network.call("serves", WEB.service_id)
    network.call("apply", replace(DESIRED, endpoints=()))
    with pytest.raises(ConnectionRefusedError):
        network.ask()
    assert not network.call("serves", WEB.service_id)


def test_a_connection_outlives_the_withdrawal_of_its_task_but_not_its_endpoint(network: Network) -> None:
    network.call("apply", replace(DESIRED, endpoints=(ONE,)))
    use_first, use_second = network.connect(), network.connect()
    network.call("apply", replace(DESIRED, endpoints=(replace(ONE, ready=False),)))
    use_first()
    network.call("apply", replace(DESIRED, endpoints=(replace(ONE, ready=False, task_id="next"),)))
    with pytest.raises(ConnectionResetError):
        use_second()


def test_a_connection_outlives_a_second_primary_but_not_the_role_of_its_task(network: Network) -> None:
    first, second = replace(ONE, primary=True), replace(TWO, primary=True)
    network.call("apply", replace(DESIRED, endpoints=(first, replace(TWO, ready=False, standby=True))))
    use_first, use_second = network.connect(), network.connect()
    network.call("apply", replace(DESIRED, endpoints=(replace(first, ready=False), replace(second, ready=False))))
    use_first()
    network.call("apply", replace(DESIRED, endpoints=(replace(ONE, ready=False, standby=True), second)))
    with pytest.raises(ConnectionResetError):
        use_second()
    assert answering(network) == {"web2"}


def test_rules_and_interfaces_outlive_the_daemon(network: Network) -> None:
    network.restart()
    assert answering(network) == {"web1", "web2"}
    assert (network.call("desired"), network.call("mtu_bytes_to", "node2")) == (None, 0)
    network.call("apply", replace(DESIRED, endpoints=(TWO,)))
    assert answering(network) == {"web2"}
    assert network.call("mtu_bytes_to", "node2") == 1450
    assert network.call("list_task_networks") == {"web1": ONE.address, "web2": TWO.address}


@pytest.mark.parametrize("killed", [False, True], ids=["at once", "after the daemon was killed on the way"])
def test_a_removed_service_gets_no_connections(network: Network, killed: bool) -> None:
    removed = replace(DESIRED, frontends=(), endpoints=())
    if killed:
        network.restart_while_applying(removed)
    network.call("apply", removed)
    with pytest.raises(ConnectionRefusedError):
        network.ask()


def test_task_networks_are_created_and_deleted_repeatably(network: Network) -> None:
    assert network.call("create_task_network", "web1", ONE.address).parts[-2:] == ("netns", "web1")
    network.call("admitted", "web1")
    for _ in range(2):
        network.call("delete_task_network", "web1")
    assert network.call("list_task_networks") == {"web2": TWO.address}
    assert (network.call("check"), network.call("encryption"), network.call("lacking")) == ([], ({}, ""), [])
    network.call("remove")
    assert network.call("list_task_networks") == {} and not network.has_rules()


def test_flushed_rules_are_repaired_and_listeners_are_noticed(network: Network) -> None:
    network.flush_rules()
    network.wait(network.has_rules, "the rules are back")
    assert answering(network) == {"web1", "web2"}
    network.listen(8080)
    network.wait(lambda: network.call("taken_ports"), "the published port is seen as taken")
    assert [each[:3] for each in network.call("taken_ports")] == [("tcp", "0.0.0.0", 8080)]
    network.wait(lambda: network.call("drift_count"), "the repair is counted")


# ---- sockets of a task ------------------------------------------------------------------------------------


class FakeTask:
    def __init__(self, host: Host) -> None:
        self._container = running_container(host, "task")
        self.inside, self.pid, self.run = SimulatedInsideTasks(host), self._container.pid, host.simulation.call

    def listen(self, address: str) -> None:
        self._container.open_port(PORT, loopback_only=address == "127.0.0.1")

    def accept_client(self, _address: str = "") -> None:
        self._container.connections += 1


class RealTask:
    def __init__(self, stack: contextlib.ExitStack) -> None:
        self._stack, self._namespace = stack, stack.enter_context(HeldNamespaces()).new()
        self.inside, self.pid, self.run = InsideTasks(), int(self._namespace.parts[2]), trio.run
        world.shell(self._namespace, UNDERLAY)

    def listen(self, address: str) -> None:
        self._stack.enter_context(within_namespace(self._namespace, lambda: socket.create_server((address, PORT))))

    def accept_client(self, address: str = "127.0.0.1") -> None:
        self._stack.enter_context(world.connect(self._namespace, address, PORT))


@pytest.fixture(params=KINDS)
def task(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[FakeTask | RealTask]:
    with contextlib.ExitStack() as stack:
        yield FakeTask(stack.enter_context(simulated_host(tmp_path))) if request.param == "fake" else RealTask(stack)


async def connects(inside: InsideTasks, pid: int, address: str) -> bool:
    try:
        await (await inside.connect(pid, address, PORT)).aclose()
    except ConnectionRefusedError:
        return False
    return True


@pytest.mark.parametrize("address", ["127.0.0.1", ""])
def test_listening_ports_and_clients_are_seen(task: FakeTask | RealTask, address: str) -> None:
    with task.run(task.inside.sockets, task.pid) as sockets:
        assert sockets.listening() == set() and not task.run(connects, task.inside, task.pid, "127.0.0.1")
        task.listen(address)
        assert (sockets.listening(), sockets.answering()) == ({PORT}, set() if address else {PORT})
        assert sockets.ip_versions() == ({} if address else {f"{PORT}/tcp": {4}})
        assert (sockets.connected(), sockets.client_count(), task.inside.socket_count(task.pid)) == (set(), 0, 1)
        assert sockets.accept_queues() == {PORT: 0}
        task.accept_client()
        assert (sockets.connected(), sockets.client_count()) == ({PORT}, 1)
        assert task.inside.socket_count(task.pid) > 1
    assert task.run(connects, task.inside, task.pid, "127.0.0.1")
    assert task.run(connects, task.inside, task.pid, world.HOSTS[0].address) == (not address)


def test_clients_can_be_reset(task: FakeTask | RealTask) -> None:
    task.listen("")
    task.accept_client(world.HOSTS[0].address)
    assert task.run(task.inside.reset_clients, task.pid, ()) == 1
    with task.run(task.inside.sockets, task.pid) as sockets:
        assert (sockets.listening(), sockets.client_count()) == ({PORT}, 0)
    with pytest.raises(NetworkError):
        task.run(task.inside.reset_clients, NO_PROCESS, ())


def test_a_process_that_is_gone_has_no_sockets(task: FakeTask | RealTask) -> None:
    assert task.inside.socket_count(NO_PROCESS) is None
    with pytest.raises(NetworkError):
        task.run(task.inside.sockets, NO_PROCESS)
    with pytest.raises((NetworkError, OSError)):
        task.run(task.inside.connect, NO_PROCESS, "127.0.0.1", PORT)


# ---- floating addresses -----------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", KINDS)
def test_a_floating_address_stays_until_it_is_released_or_expires(kind: str, tmp_path: Path) -> None:
    address, own = "198.51.100.99", world.HOSTS[0].address
    with contextlib.ExitStack() as stack:
        if kind == "fake":
            host = stack.enter_context(simulated_host(tmp_path))
            first, second = SimulatedFloatingAddresses(host), SimulatedFloatingAddresses(host)
        else:
            namespace = stack.enter_context(HeldNamespaces()).new()
            world.shell(namespace, f"{UNDERLAY}; sysctl -qw net.ipv4.conf.all.arp_ignore=1")  # or its peer answers
            first, second = FloatingAddresses(), FloatingAddresses()

        def call(method: Callable[..., Any], *arguments: Any) -> Any:
            return method(*arguments) if kind == "fake" else within_namespace(namespace, lambda: method(*arguments))

        def present() -> bool:
            return address in (host.kernel.floating if kind == "fake" else world.shell(namespace, "ip address"))

        assert call(first.hold, {address: 0}, own) == ([], []) and not present()
        assert call(first.hold, {address: 600}, own) == ([address], []) and present()
        assert call(first.hold, {address: 600}, own) == call(first.hold, {address: 0}, own) == ([], [])
        assert call(first.rival, address, 0.01) == ""
        call(second.adopt, [address, "198.51.100.98"])
        assert second.held == {address}
        assert call(second.hold, {}, own) == ([], []) and not present() and not second.held
        assert call(second.hold, {address: 1}, own) == ([address], [])
        (host.simulation.wait if kind == "fake" else world.wait_until)(lambda: not present(), "it expires")
        assert second.held == {address}
        assert call(second.hold, {address: 600}, own) == ([address], [])
