"""Hosts find each other after their addresses have changed, and a copy of a host gets nothing."""

from __future__ import annotations

import json
import shlex
from collections.abc import Callable, Mapping

import pytest
import trio

from daemon.leader.copies import GONE_AFTER_MS, Origin
from daemon.network.addresses.dns_hosts import addresses_of
from daemon.node.rpc.peers import Peers
from proto import objects_pb2 as objects
from storage.replica import RECORD
from tests.simulated import stretched
from tests.simulated.volumes import INTERVAL_S, replicated
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.host import Host
from tests.simulated.world.sites import Site

APP = "name: shop\nservices:\n  web: {image: 'static-web:1', deploy: {mode: global}}\n"


def reboot_at(addresses: Mapping[Host, str]) -> None:
    for host in addresses:
        host.cut_power()
    for host, address in addresses.items():
        host.wires.change_address(address)
    for host in addresses:
        host.power_on()


def wait_mended(cluster: Cluster, seconds_max: float = 30) -> None:
    def is_mended() -> bool:
        known = ((cluster.node(host), host) for host in cluster.hosts)
        return all(node.address == host.address and node.state == objects.NODE_STATE_READY for node, host in known)

    cluster.wait(is_mended, "the cluster has every host at its address", seconds_max)
    cluster.wait_steady()
    cluster.fairway("secret", "ls")


def fresh(number: int) -> str:
    return f"198.18.9.{number + 1}"


def copy_of(original: Host, number: int) -> Host:
    copy = original.copy(number)
    copy.start_daemon()
    return copy


def placed(cluster: Cluster, site: Site, address: str) -> Host:
    def place(host: Host) -> None:
        host.site, host.address = site, address

    cluster.on_host.append(place)
    host = cluster.new_host()
    cluster.on_host.remove(place)
    cluster.wait(lambda: host.wires.listeners, "its daemon listens")
    return host


@pytest.mark.parametrize(
    ("voters", "workers", "moves"),
    [
        pytest.param(1, 1, {0: None}, id="the only voter"),
        pytest.param(1, 1, {0: 1, 1: 0}, id="voter and worker swap"),
        pytest.param(1, 2, {1: 2, 2: 1}, id="workers swap"),
        pytest.param(3, 0, {1: 2, 2: 1}, id="voters swap"),
        pytest.param(3, 1, {0: 1, 1: 2, 2: 3, 3: 0}, id="all take the next one's"),
        pytest.param(3, 1, {0: None, 1: None, 2: None}, id="only a worker stays"),
    ],
)
def test_hosts_that_boot_at_other_addresses_find_each_other(
    make_cluster: Callable[..., Cluster], voters: int, workers: int, moves: dict[int, int | None]
) -> None:
    cluster = make_cluster(hosts=voters, workers=workers)
    cluster.sleep(35)  # hosts save what they know
    hosts = cluster.hosts
    reboot_at({hosts[who]: fresh(who) if to is None else hosts[to].address for who, to in moves.items()})
    wait_mended(cluster)
    cluster.sleep(15)  # a host that stayed may not have noticed yet that its session is dead
    assert cluster.is_steady()


@pytest.mark.parametrize("asked", [0, 3], ids=["voter", "worker"])
def test_after_all_have_moved_status_names_the_command(make_cluster: Callable[..., Cluster], asked: int) -> None:
    cluster = make_cluster(hosts=3, workers=2)
    cluster.sleep(35)
    reboot_at({host: fresh(number) for number, host in enumerate(cluster.hosts)})
    cluster.sleep(20)
    host = cluster.hosts[asked]
    assert "fairway reconnect ADDRESS" in cluster.fairway("status", host=host, ok=False).stdout
    assert "answers at 198.18.8.8" in cluster.fairway("reconnect", "198.18.8.8", host=host, ok=False).stderr
    assert "no other host can be at" in cluster.fairway("reconnect", "127.0.0.1", host=host, ok=False).stderr
    cluster.fairway("reconnect", *(each.address for each in cluster.hosts if each is not host), host=host)
    wait_mended(cluster)


def test_a_host_of_another_site_reconnects_to_a_voter_with_a_new_public_address(
    make_cluster: Callable[..., Cluster],
) -> None:
    cluster = make_cluster(hosts=0)
    voter, home = stretched.form(cluster, [("cloud", stretched.NAT)], [("home", stretched.HOME)])
    home.cut_power()
    voter.site.outside_address = "203.0.113.77"
    cluster.fairway("node", "public-address", voter.name, voter.site.outside_address, "--yes")
    home.power_on()
    cluster.sleep(40)
    assert cluster.node(home).state == objects.NODE_STATE_DOWN
    assert "Reached" in cluster.fairway("reconnect", voter.site.outside_address, host=home).stdout
    cluster.wait_steady()


def test_reconnect_does_not_report_success_without_a_leader(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=1, workers=2)
    voter, asked, other = cluster.hosts
    voter.cut_power()
    cluster.sleep(20)
    assert "no leader yet" in cluster.fairway("reconnect", other.address, host=asked, ok=False).stderr


def test_a_worker_that_reaches_no_leader_leaves_only_by_force(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=1, workers=1)
    worker = cluster.hosts[1]
    cluster.links.partition([worker])
    cluster.sleep(20)
    assert "add --force" in cluster.fairway("leave", host=worker, ok=False).stderr
    assert "fairway host rm host-2" in cluster.fairway("leave", "--force", host=worker).stdout
    assert cluster.json("status", host=worker)["cluster"] is None


def test_an_address_is_accepted_once_its_old_host_is_down(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=1, workers=2)
    _, mover, gone = cluster.hosts
    taken = gone.address
    mover.cut_power()
    cluster.wait(lambda: cluster.node(mover).state == objects.NODE_STATE_DOWN, "it is down")
    gone.cut_power()
    gone.wires.change_address(fresh(0))
    reboot_at({mover: taken})
    cluster.wait(lambda: cluster.node(mover).state == objects.NODE_STATE_READY, "it is back")
    assert cluster.node(mover).refused_address == taken
    assert f"has moved to {taken}, but {taken} is that of host-3" in cluster.fairway("doctor", ok=False).stdout
    cluster.wait(lambda: cluster.node(mover).address == taken, "it is accepted", 15)
    gone.power_on()
    wait_mended(cluster)


def test_a_copy_of_a_host_starts_nothing_and_can_leave(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=1, workers=1)
    cluster.load_image()
    cluster.deploy(APP)
    original = cluster.hosts[1]
    before, copy = cluster.serving("shop/web"), copy_of(original, 99)
    cluster.sleep(20)
    assert cluster.node(original).address == original.address and cluster.serving("shop/web") == before
    assert not copy.containerd.containers
    assert f"another machine, at {copy.address}, has the key of host-2" in cluster.fairway("doctor", ok=False).stdout
    assert "copied" in cluster.fairway("events", "--since", "1m").stdout
    assert "this machine is a copy of host-2" in copy.wires.run_cli("status").stdout

    original.cut_power()
    cluster.sleep(30)
    assert cluster.node(original).state == objects.NODE_STATE_DOWN and not copy.containerd.containers
    original.power_on()
    assert "stays in the cluster" in copy.wires.run_cli("leave").stdout
    wait_mended(cluster)
    copy.cut_power()
    cluster.simulation.sleep(61)
    assert "another machine" not in cluster.fairway("doctor", ok=False).stdout


@pytest.mark.parametrize("voters", [1, 3])
def test_a_copy_of_a_voter_stays_out_and_can_leave(make_cluster: Callable[..., Cluster], voters: int) -> None:
    cluster = make_cluster(hosts=voters, workers=1)
    cluster.load_image()
    cluster.deploy(APP)
    original = cluster.hosts[0]
    reboot_at({original: fresh(0)})
    wait_mended(cluster)
    cluster.sleep(35)  # until it has saved its view
    copy = copy_of(original, 99)
    cluster.sleep(5)
    assert f"copy of the voter host-1, which was running at {fresh(0)}" in copy.wires.run_cli("status").stdout
    assert "is a copy" in copy.wires.run_cli("init", "--no-context").stderr

    for host in (original, copy):
        host.cut_power()
    copy.power_on()
    cluster.sleep(30)
    original.power_on()
    wait_mended(cluster)
    assert not copy.containerd.containers
    assert "stays in the cluster" in copy.wires.run_cli("leave").stdout
    assert copy.wires.run_cli("init", "--no-context").returncode == 0
    wait_mended(cluster)


def test_a_copy_that_has_joined_as_a_new_host_is_no_longer_reported(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=1, workers=1)
    leader, original = cluster.hosts
    copy = copy_of(original, 99)
    cluster.wait(lambda: cluster.node(original).copies, "a copy is noticed")
    cluster.sleep(1)
    assert json.loads(copy.wires.run_cli("status", "-o", "json").stdout)["host"]["is_copy"]
    token = cluster.fairway("token", "create", "--role", "worker", "-q").stdout.strip()
    for command in (["leave"], ["join", leader.address, "--token", token, "--name", "new"]):
        assert copy.wires.run_cli(*command).returncode == 0
    cluster.sleep(65)
    assert "another machine" not in cluster.fairway("doctor", ok=False).stdout


def test_a_copy_restarts_no_task_that_its_host_keeps(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=1, workers=1)
    cluster.load_image()
    cluster.deploy(APP.replace("}}", "}, x-fairway: {on_disconnect: keep}}"))
    cluster.sleep(5)
    copy = copy_of(cluster.hosts[1], 99)
    cluster.sleep(30)
    assert cluster.node(cluster.hosts[1]).copies and not copy.containerd.containers


def test_a_copy_stops_the_kept_tasks_that_it_restarted_before_it_was_refused(
    make_cluster: Callable[..., Cluster],
) -> None:
    cluster = make_cluster(hosts=1, workers=1)
    original = cluster.hosts[1]
    cluster.load_image()
    cluster.deploy(APP.replace("}}", "}, x-fairway: {on_disconnect: keep}}"))
    cluster.sleep(5)
    copy = copy_of(original, 99)
    cluster.links.partition([copy])
    cluster.wait(lambda: copy.containerd.containers, "the copy restarts a task")
    cluster.links.heal()
    cluster.wait(lambda: cluster.node(original).copies and not copy.containerd.containers, "it is refused, and stops")
    cluster.sleep(30)
    assert original.containerd.containers and not copy.containerd.containers


def test_a_machine_that_was_refused_as_a_copy_overwrites_no_replica(cluster: Cluster) -> None:
    data = replicated(cluster, cluster.followers()[0])
    sender, pool = data.home.daemon.parts.host_volumes.host, data.copies[0].disks.pools["default"]
    record = pool / data.id / RECORD
    sender.is_copy = lambda: True
    cluster.sleep(1)  # a transfer may be under way
    before = record.read_text()
    cluster.sleep(3 * INTERVAL_S)
    assert record.read_text() == before
    sender.is_copy = lambda: False
    cluster.wait(lambda: record.read_text() != before, "the replica is written again")


def test_a_copy_that_finds_a_new_leader_first_stays_out(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=3, workers=1)
    original, former = cluster.hosts[3], cluster.wait_leader()
    cluster.sleep(35)
    former.freeze_daemon()
    cluster.wait(lambda: cluster.leader() is not None, "another host leads")
    original.stall_daemon(1.5)
    copy = copy_of(original, 99)
    cluster.wait(lambda: cluster.node(original).copies, "a copy is noticed")
    assert [each.address for each in cluster.node(original).copies] == [copy.address]
    former.thaw_daemon()
    wait_mended(cluster)


def test_a_copy_stays_out_while_the_original_is_only_slow(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=1, workers=1)
    original = cluster.hosts[1]
    original.stall_daemon(2.8)
    copy = copy_of(original, 99)
    cluster.wait(lambda: cluster.node(original).copies, "a copy is noticed")
    assert [each.address for each in cluster.node(original).copies] == [copy.address]
    wait_mended(cluster)


def test_several_copies_stay_out_when_they_move_and_the_original_restarts(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=1, workers=1)
    original = cluster.hosts[1]
    clones = [copy_of(original, number) for number in (98, 99)]
    cluster.wait(lambda: len(cluster.node(original).copies) == 2, "both are known")
    token = cluster.fairway("token", "create", "--role", "worker", "-q").stdout.strip()
    assert "if this is a copy" in clones[1].wires.run_cli("join", cluster.hosts[0].address, "--token", token).stderr
    original.cut_power()
    reboot_at({clones[0]: fresh(0)})
    cluster.sleep(20)
    assert cluster.node(original).state == objects.NODE_STATE_DOWN
    original.power_on()
    wait_mended(cluster)


def test_a_copy_that_leaves_at_once_does_not_remove_the_original(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=1, workers=1)
    copy = copy_of(cluster.hosts[1], 99)
    cluster.wait(lambda: copy.daemon and copy.daemon.parts and copy.daemon.parts.link.connection.leader, "it starts")
    assert "stays in the cluster" in copy.wires.run_cli("leave", "--force").stdout
    wait_mended(cluster)


@pytest.mark.parametrize("stall_s", [0, 2.5], ids=["known", "undecided"])
def test_the_leader_removes_no_host_for_a_copy_with_an_older_daemon(
    make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch, stall_s: float
) -> None:
    async def never_a_copy(_connection: object) -> bool:
        await trio.sleep(0.5 if stall_s else 5)
        return False

    monkeypatch.setattr("daemon.server.local.leaving._is_copy", never_a_copy)
    cluster = make_cluster(hosts=1, workers=1)
    cluster.hosts[1].stall_daemon(stall_s)
    copy = copy_of(cluster.hosts[1], 99)
    cluster.wait(lambda: copy.daemon and copy.daemon.parts and copy.daemon.parts.link.connection.leader, "it starts")
    assert "two machines have the key of host-2" in copy.wires.run_cli("leave", "--force").stderr
    wait_mended(cluster)


def test_a_copy_stays_out_while_the_daemon_of_the_original_restarts(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=1, workers=1)
    original = cluster.hosts[1]
    original.kill_daemon()
    copy = copy_of(original, 99)
    cluster.sleep(7)
    assert cluster.node(original).state == objects.NODE_STATE_SILENT
    original.start_daemon()
    cluster.wait(lambda: cluster.node(original).copies, "a copy is noticed")
    assert [each.address for each in cluster.node(original).copies] == [copy.address]
    wait_mended(cluster)


def test_a_host_can_get_the_address_that_its_copy_had(
    make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = make_cluster(hosts=1, workers=1)
    original = cluster.hosts[1]
    monkeypatch.setattr(Origin, "is_other_machine", lambda *_: False)  # neither has a hardware ID
    copy = copy_of(original, 99)
    cluster.wait(lambda: cluster.node(original).copies, "a copy is noticed")
    address = copy.address
    copy.cut_power()
    copy.wires.change_address(fresh(0))
    cluster.simulation.sleep(GONE_AFTER_MS / 1000 + 125)
    reboot_at({original: address})
    wait_mended(cluster)


def test_a_copy_that_replaces_the_original_lets_no_other_copy_in(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=1, workers=1)
    leader, original = cluster.hosts
    other, chosen = (copy_of(original, number) for number in (98, 99))
    cluster.wait(lambda: len(cluster.node(original).copies) == 2, "both are known")
    original.cut_power()
    cluster.wait(lambda: cluster.node(original).state == objects.NODE_STATE_DOWN, "the original is down")
    token = cluster.fairway("token", "create", "--replace", original.name, "-q").stdout.strip()
    assert chosen.wires.run_cli("join", leader.address, "--token", token).returncode == 0
    assert [each.address for each in cluster.node(original).copies] == [other.address]
    cluster.wait(lambda: cluster.node(original).state == objects.NODE_STATE_READY, "the node is back")
    assert cluster.node(original).address == chosen.address


def test_hosts_that_search_in_vain_slow_down(
    make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = make_cluster(hosts=1, workers=4)
    voter, *workers = cluster.hosts
    cluster.sleep(35)
    voter.cut_power()
    reboot_at({workers[0]: fresh(0), workers[1]: fresh(1)})
    cluster.sleep(40)
    calls, real = [], Peers.any_host
    monkeypatch.setattr(Peers, "any_host", lambda *arguments: calls.append(arguments) or real(*arguments))
    cluster.sleep(64)
    assert len(calls) <= 2 * 5 * 2 * len(cluster.hosts)  # two hosts search for five rounds, and are answered
    voter.power_on()
    wait_mended(cluster)


def test_a_host_behind_nat_is_refused_with_commands_that_work(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=0)
    server = placed(cluster, Site("vps", "203.0.113.1"), "203.0.113.1")
    cluster.fairway("init", "--no-context", "--strict", host=server)
    home = placed(cluster, Site("home", "203.0.113.2", inbound=False), "192.168.1.11")
    token = cluster.fairway("token", "create", "--role", "voter", "-q").stdout.strip()
    problem, *steps = cluster.fairway("join", server.address, "--token", token, host=home, ok=False).stderr.splitlines()
    assert "is behind NAT" in problem
    for step in steps:
        token = cluster.fairway(*shlex.split(step)[1:], host=server).stdout.partition("\n")[0]
    cluster.fairway("join", server.address, "--token", token, host=home)
    wait_mended(cluster)


def test_a_join_fails_if_the_host_reaches_only_the_join_port(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=0)
    server = placed(cluster, Site("cloud", "203.0.113.1"), "172.31.0.11")
    token = cluster.json("init", "--no-context", host=server)["worker_token"]
    home = placed(cluster, Site("home", "203.0.113.2", inbound=False), "192.168.1.11")
    done = cluster.fairway("join", "203.0.113.1", "--token", token, host=home, ok=False)
    assert (done.returncode, done.stdout) == (4, "")
    assert f"has joined as {home.name}, but does not reach the leader" in done.stderr
    cluster.fairway("leave", "--force", host=home)
    cluster.fairway("node", "rm", home.name, host=server)


def test_servers_at_public_addresses_stay_reachable_for_the_outside(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=0)
    first, second = (placed(cluster, Site(), f"203.0.113.{number}") for number in (1, 2))
    token = cluster.json("init", "--no-context", host=first)["worker_token"]
    cluster.fairway("join", first.address, "--token", token, host=second)
    assert not cluster.fairway("node", "public-address", first.name, first.address).stderr
    assert addresses_of(cluster.store, cluster.node(second)) == [second.address]


def test_a_public_address_that_cuts_a_host_off_is_announced_and_can_be_undone(
    make_cluster: Callable[..., Cluster],
) -> None:
    cluster = make_cluster(hosts=1, workers=1)
    voter, worker = cluster.hosts
    cluster.fairway("node", "label", voter.name, "zone=rack1")
    cluster.fairway("node", "label", worker.name, "zone=rack2")
    said = cluster.fairway("node", "public-address", voter.name, "203.0.113.9").stderr
    assert "host-2 in other zones will reach host-1 at 203.0.113.9" in said and "host-2 will have no address" in said
    assert "probes from host-2 do not arrive at host-1 by 203.0.113.9, UDP port 51873" in said
    cluster.wait(lambda: cluster.node(worker).state == objects.NODE_STATE_DOWN, "the worker is cut off")
    cluster.fairway("node", "label", "--force", worker.name, "zone=rack1")
    cluster.fairway("node", "public-address", voter.name, "none")
    wait_mended(cluster)


def test_a_strict_cluster_refuses_a_change_of_paths_whose_probes_fail(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=1, workers=1)
    voter, worker = cluster.hosts
    cluster.fairway("strict", "--yes")
    cluster.fairway("node", "label", worker.name, "zone=rack2")
    change = ("node", "public-address", voter.name, "203.0.113.9")
    assert "hosts would be cut off" in cluster.fairway(*change, ok=False).stderr
    assert not cluster.node(voter).public_address
    voter.site.outside_address = "203.0.113.9"
    assert "probes" not in cluster.fairway(*change).stderr
    wait_mended(cluster)
    assert "probes from host-2" in cluster.fairway("node", "public-address", voter.name, "203.0.113.8", "-y").stderr
    assert cluster.node(voter).public_address == "203.0.113.8"


def test_a_move_to_another_zone_is_probed(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=1, workers=2)
    voter, worker, gone = cluster.hosts
    cluster.fairway("node", "public-address", voter.name, "203.0.113.9")
    gone.cut_power()
    assert "probes" not in cluster.fairway("node", "label", gone.name, "zone=rack3").stderr  # it could not be asked
    said = cluster.fairway("node", "label", worker.name, "zone=rack2").stderr
    assert "probes from host-2 do not arrive at host-1" in said
