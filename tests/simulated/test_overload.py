"""A leader that is behind, and many hosts that fall silent at once. Six hosts stand for a large cluster."""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Callable

import grpc
import pytest
import trio

from connection.transport.call_errors import refusal_code
from daemon.node.config.sections import TimingConfig
from proto import control_pb2 as control
from proto.objects_pb2 import NODE_STATE_DOWN, NODE_STATE_READY
from proto.rules.metadata import TOO_FAST
from tests.simulated.access.accounts import Holder, add_account, add_tenant, grant
from tests.simulated.site import APP, REPLICAS, WEB, deploy_site, running
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.host import Host

HEARTBEAT_S, HOLD_S = 3, 60
FLOATING = "198.18.9.9"
# Six workers weigh on this share of a core as a hundred do on 4 %: it has time for datagrams, but not for heartbeats on
# every stream.
WORKERS, SHARE = 6, 0.0025
STORM_SHARE = 0.004  # a single call must still fit well within its timeout
CALM_S = 20  # outlasts `host_restart_ms`


@pytest.fixture
def large(make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch) -> Cluster:
    monkeypatch.setattr("daemon.node.rpc.heartbeats.HEARTBEATS_PER_SECOND", 2)
    monkeypatch.setattr("daemon.leader.liveness.hold.HOLD_HOSTS_MIN", 6)
    cluster = make_cluster(hosts=1, workers=5, timing=TimingConfig(host_hold_s=HOLD_S))
    deploy_site(cluster)
    cluster.sleep(HEARTBEAT_S)
    return cluster


def states(cluster: Cluster, hosts: list[Host]) -> set[int]:
    return {cluster.node(host).state for host in hosts}


def task_ids(cluster: Cluster) -> set[str]:
    return {task.meta.id for task in cluster.tasks(WEB)}


def starve(cluster: Cluster, host: Host, seconds: int) -> None:
    """Its event loop runs for a moment in each second, half a second after the tick."""
    for second in range(seconds):
        delay_s = second + (0.55 - host.process.context.run(trio.current_time)) % 1
        cluster.simulation.later(delay_s, lambda: host.stall_daemon(0.95))


@pytest.mark.release
def test_one_host_is_down_after_three_long_heartbeats(large: Cluster) -> None:
    lost = large.hosts[1]
    lost.cut_power()
    waited_s = large.wait(lambda: states(large, [lost]) == {NODE_STATE_DOWN}, "it is down")
    assert 2 * HEARTBEAT_S <= waited_s <= 3 * HEARTBEAT_S + 1
    assert large.wait_serving(WEB, REPLICAS) < 3
    assert "overload" not in large.json("status") or not large.json("status")["overload"]


def test_a_floating_address_moves_as_quickly_as_in_a_small_cluster(large: Cluster) -> None:
    def holders() -> list[Host]:
        return [host for host in large.hosts if FLOATING in host.kernel.floating]

    large.fairway("node", "drain", "host-1")
    large.deploy(
        APP.format(round=1, replicas=6)
        + f'    ports: ["80:8000"]\n    x-fairway: {{floating_addresses: [{FLOATING}]}}\n'
    )
    for _ in range(2):
        (holder,) = holders()
        changes = []
        holder.kernel.observers.append(lambda event, _, changes=changes: event == "floating" and changes.append(event))
        large.sleep(2 * HEARTBEAT_S)
        assert not changes
        holder.cut_power()
        assert large.wait(holders, "another host takes it") < 4.5


def test_tasks_wait_while_half_of_the_hosts_is_cut_off(large: Cluster) -> None:
    before, containers, away = task_ids(large), running(large), large.hosts[3:]
    large.links.partition(away)
    large.sleep(HOLD_S / 2)
    assert states(large, away) == {NODE_STATE_DOWN} and len(large.serving(WEB)) == 3
    for command in ("status", "doctor"):
        assert "3 of 6 are not heard" in large.fairway(command, ok=False).stdout
    large.links.heal()
    large.wait_serving(WEB, REPLICAS)
    large.sleep(30)
    assert (task_ids(large), running(large)) == (before, containers)
    assert "Overload" not in large.fairway("status").stdout


def test_a_real_loss_of_half_is_made_good_when_the_hold_ends_also_under_the_next_leader(large: Cluster) -> None:
    before = task_ids(large)
    for host in large.hosts[3:]:
        host.cut_power()
    large.sleep(HOLD_S / 2)
    large.hosts[0].kill_daemon()
    large.hosts[0].start_daemon()
    large.sleep(HOLD_S / 2)
    assert task_ids(large) == before
    assert large.wait_serving(WEB, REPLICAS) < 10


@pytest.mark.parametrize("fault", ["cut off", pytest.param("stopped", marks=pytest.mark.release)])
def test_a_leader_that_comes_back_takes_no_endpoint_away(large: Cluster, fault: str) -> None:
    leader, before, fewest = large.hosts[0], running(large), []
    large.on_commit.append(lambda *_: fewest.append(len(large.serving(WEB))))
    large.links.partition([leader]) if fault == "cut off" else leader.kill_daemon()
    large.sleep(HOLD_S * 0.75)
    large.make_whole()
    large.sleep(30)
    assert min(fewest, default=REPLICAS) == REPLICAS and running(large) == before


@pytest.mark.release
def test_a_loss_of_nearly_all_hosts_is_made_good_when_the_hold_ends(large: Cluster) -> None:
    for host in large.hosts[1:]:
        host.cut_power()
    assert HOLD_S < large.wait_serving(WEB, REPLICAS) < HOLD_S + 15


@pytest.mark.release
def test_the_last_hosts_are_given_up_soon_after_most_are_back(large: Cluster) -> None:
    large.hosts[5].cut_power()
    large.links.partition(large.hosts[3:5])
    large.sleep(15)
    large.links.heal()
    assert 10 < large.wait_serving(WEB, REPLICAS) < 30


def test_a_leader_that_is_behind_replaces_nothing_for_a_bounded_time(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=1, workers=1, timing=TimingConfig(host_hold_s=20))
    deploy_site(cluster)
    leader, worker = cluster.hosts
    starve(cluster, leader, 45)
    cluster.sleep(4)
    worker.cut_power()
    assert "the leader is behind" in cluster.fairway("status").stdout
    cluster.sleep(8)
    assert states(cluster, [worker]) == {NODE_STATE_READY}
    assert cluster.wait(lambda: states(cluster, [worker]) == {NODE_STATE_DOWN}, "it is down") < 20
    cluster.sleep(25)
    assert "Overload" not in cluster.fairway("status").stdout


@pytest.fixture
def crowded(make_cluster: Callable[..., Cluster]) -> Cluster:
    """Returns a cluster of one voter and its workers, with a task on each."""
    cluster = make_cluster(hosts=1, workers=WORKERS)
    cluster.load_image()
    cluster.deploy(APP.format(round=1, replicas=len(cluster.hosts)))
    cluster.sleep(3)
    cluster.judge.judge_stalls()
    return cluster


def sessions_opened(hosts: list[Host]) -> int:
    return sum(host.wires.calls_made["/fairway.v1.Host/Session"] for host in hosts)


def in_session(hosts: list[Host]) -> bool:
    return all(host.daemon.parts.link.connection.connected for host in hosts)


def test_a_slow_leader_keeps_its_sessions_and_replaces_only_the_task_of_a_lost_host(crowded: Cluster) -> None:
    leader, lost, *workers = crowded.hosts
    leader.throttle(SHARE)
    lost.cut_power()
    opened, healthy, before = sessions_opened(workers), running(crowded), task_ids(crowded)
    crowded.wait_serving(WEB, len(before), 60)
    crowded.sleep(CALM_S)
    assert in_session(workers) and sessions_opened(workers) == opened
    assert running(crowded) > healthy and len(task_ids(crowded) - before) == 1


def test_a_storm_of_hosts_that_return_to_a_slow_leader_ends_by_itself(crowded: Cluster) -> None:
    leader, *workers = crowded.hosts
    before = task_ids(crowded), running(crowded)
    leader.throttle(STORM_SHARE / 10)
    leader.kill_daemon()
    leader.start_daemon()
    crowded.sleep(10)
    assert not in_session(workers)
    leader.throttle(STORM_SHARE)
    crowded.poll(lambda: in_session(workers), "all hosts are back", 45)
    opened = sessions_opened(workers)
    crowded.sleep(CALM_S)
    assert in_session(workers) and sessions_opened(workers) == opened
    assert (task_ids(crowded), running(crowded)) == before


def test_a_busy_leader_refuses_most_of_a_flood_and_the_command_line_gets_through(single: Cluster) -> None:
    deploy_site(single)
    starve(single, single.hosts[0], 20)
    single.sleep(4)
    stub, answers = single.control(), []

    async def ask() -> None:
        try:
            await stub.ListApps(control.ListAppsRequest())
            answers.append("done")
        except grpc.aio.AioRpcError as error:
            answers.append((error.code(), refusal_code(error), "busy" in error.details()))

    async def flood() -> None:
        async with trio.open_nursery() as nursery:
            for _ in range(40):
                nursery.start_soon(ask)

    single.simulation.call(flood)
    assert set(answers) == {"done", (grpc.StatusCode.RESOURCE_EXHAUSTED, TOO_FAST, True)}
    assert answers.count("done") < 12
    single.fairway("scale", f"{WEB}=2")
    single.sleep(20)
    answers.clear()
    single.simulation.call(flood)
    assert answers == ["done"] * 40


def test_a_busy_leader_admits_the_few_calls_of_one_tenant_beside_the_flood_of_another(single: Cluster) -> None:
    def member_of(tenant: str) -> Holder:
        add_tenant(single, tenant)
        return add_account(single, tenant, grant("viewer", tenant))

    stubs, answered = {tenant: member_of(tenant).control() for tenant in ("noisy", "calm")}, Counter[str]()
    starve(single, single.hosts[0], 60)
    single.sleep(4)

    async def ask(tenant: str, times: int) -> None:
        for _ in range(times):
            with contextlib.suppress(grpc.aio.AioRpcError):
                await stubs[tenant].ListApps(control.ListAppsRequest())
                answered[tenant] += 1

    async def calls_beside_flood() -> None:
        async with trio.open_nursery() as nursery:
            for _ in range(32):
                nursery.start_soon(ask, "noisy", 1_000)
            await trio.sleep(10)
            await ask("calm", 10)
            nursery.cancel_scope.cancel()

    single.simulation.call(calls_beside_flood)
    assert answered["calm"] == 10 and answered["noisy"] < 200
