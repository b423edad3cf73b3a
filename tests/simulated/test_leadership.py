"""Elections and hand-overs, and what operators and tasks notice of them."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import grpc
import pytest
import trio

from daemon.leader.loops import Loop
from daemon.server import cluster_host
from daemon.server.api.leader_proxy import ELECTION_S_MAX
from daemon.server.assembly.feature import Feature
from daemon.server.assembly.features import FEATURES
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.host import Host

APP = """
name: site
services:
  web: {image: "static-web:1", init: true, deploy: {replicas: 3}}
"""


def wait_replaced(cluster: Cluster, former: Host) -> float:
    return cluster.wait(lambda: cluster.leader() not in (None, former), "another host leads")


def wait_replicated(cluster: Cluster) -> Host:
    """Returns the leader once it knows that all have its log. In a new cluster, the last vote may be on its way."""
    leader = cluster.wait_leader()
    cluster.wait(lambda: all(peer.lag_entries == 0 for peer in leader.raft.status().peers), "all have the log")
    return leader


def elected(cluster: Cluster) -> Host | None:
    """In Raft, whatever its main loop knows."""
    leading = [host for host in cluster.hosts if host.raft.status().role == "leader"]
    return max(leading, key=lambda host: host.raft.status().term, default=None)


def labels(cluster: Cluster, host: Host) -> dict[str, str]:
    return dict(cluster.node(host).meta.labels)


def test_transfer_moves_the_leadership_within_milliseconds(cluster: Cluster) -> None:
    former, (wanted, asked) = cluster.wait_leader(), cluster.followers()
    began_s = cluster.simulation.now_s
    said = cluster.fairway("raft", "transfer", wanted.name, host=asked).stdout
    assert said == f"{wanted.name} is now the leader, instead of {former.name}.\n"
    cluster.fairway("node", "label", wanted.name, "led=yes", host=asked)
    assert cluster.leader() is wanted and labels(cluster, wanted) == {"led": "yes"}
    assert cluster.simulation.now_s - began_s < 0.3
    assert "is already the leader" in cluster.fairway("raft", "transfer", wanted.name).stdout
    term = cluster.json("raft", "status")["term"]
    moved = cluster.json("raft", "transfer")
    assert moved["former_name"] == wanted.name != moved["leader_name"] == cluster.wait_leader().name
    assert cluster.json("raft", "status")["term"] == term + 1
    assert "there is no host 'host-9'" in cluster.fairway("raft", "transfer", "host-9", ok=False).stderr


def test_a_stopping_leader_hands_over_in_one_term_without_a_timeout(cluster: Cluster) -> None:
    former = cluster.wait_leader()
    term, heartbeat_s = former.raft.status().term, former.config.timing.raft_heartbeat_ms / 1000
    former.stop_daemon()
    assert wait_replaced(cluster, former) < heartbeat_s
    assert cluster.leader().raft.status().term == term + 1


def test_a_drained_leader_hands_over(cluster: Cluster) -> None:
    former = cluster.wait_leader()
    cluster.fairway("node", "drain", former.name, host=cluster.followers()[0])
    assert wait_replaced(cluster, former) < 1


def test_a_killed_leader_is_replaced_before_any_election_timeout(cluster: Cluster) -> None:
    former = wait_replicated(cluster)
    former.kill_daemon()
    assert wait_replaced(cluster, former) < 0.6


@pytest.mark.parametrize("command", [("node", "ls"), ("node", "label", "host-1", "waited=yes")], ids=["read", "write"])
@pytest.mark.parametrize("fault", [Host.kill_daemon, Host.freeze_daemon, Host.cut_power], ids=lambda f: f.__name__)
def test_a_command_after_the_loss_of_the_leader_waits_for_the_next(
    cluster: Cluster, fault: Callable[[Host], None], command: tuple[str, ...]
) -> None:
    former, asked = cluster.wait_leader(), cluster.followers()[0]
    fault(former)
    began_s = cluster.simulation.now_s
    assert "host-1" in cluster.fairway(*command, host=asked).stdout
    assert cluster.simulation.now_s - began_s < 7  # two election timeouts, and the time to find the old leader silent
    assert cluster.leader() not in (None, former)
    assert labels(cluster, cluster["host-1"]) == ({"waited": "yes"} if "label" in command else {})


def test_a_command_waits_through_a_second_round_of_the_election(cluster: Cluster) -> None:
    former, (asked, other) = cluster.wait_leader(), cluster.followers()
    cluster.links.partition([former], [other])
    cluster.fairway("token", "create")  # `other` lacks it and cannot win, so no split vote adds a third round
    former.kill_daemon()
    other.raft.stall(4.0)  # two election timeouts
    cluster.fairway("node", "label", asked.name, "waited=yes", host=asked)
    assert labels(cluster, asked) == {"waited": "yes"}


def test_a_refusal_for_want_of_a_leader_does_not_shorten_the_wait_in_the_next_election(cluster: Cluster) -> None:
    asked = cluster.followers()[0]
    cluster.links.partition([asked])
    cluster.sleep(10)
    began_s = cluster.simulation.now_s
    assert "no leader" in cluster.fairway("node", "ls", host=asked, ok=False).stderr
    assert cluster.simulation.now_s - began_s >= ELECTION_S_MAX
    cluster.make_whole()
    former, (other,) = cluster.wait_leader(), set(cluster.followers()) - {asked}
    former.kill_daemon()
    other.raft.stall(1.5)
    cluster.wait(lambda: asked.raft.status().leader_id is None, "the host knows no leader")
    cluster.fairway("node", "ls", host=asked)


def test_reads_that_waited_for_a_frozen_leader_go_on_to_the_next(cluster: Cluster) -> None:
    former, answers = cluster.wait_leader(), []
    stub = cluster.control(former)

    async def read(after_s: float) -> None:
        await trio.sleep(after_s)
        try:
            answers.append(len((await stub.ListNodes(control.ListNodesRequest())).nodes))
        except grpc.aio.AioRpcError as error:
            answers.append(error.details())

    for number in range(20):  # at the freeze, some wait for their read barrier and some have not been seen
        cluster.simulation.start(lambda after_s=number / 2000: read(after_s))
    cluster.wait(lambda: answers, "the first read is answered")
    former.freeze_daemon()
    wait_replaced(cluster, former)
    assert len(answers) < 20
    former.thaw_daemon()
    cluster.wait(lambda: len(answers) == 20, "all reads are answered")
    assert set(answers) == {3}


def test_a_leader_elected_again_while_its_old_loops_end_stays_in_office(
    make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def slow_to_cancel() -> None:  # as a call in a thread is
        with trio.CancelScope(shield=True):
            await trio.sleep(5)

    slow = Feature(leader_loops=lambda _: [Loop("slow", 0, slow_to_cancel)])
    monkeypatch.setattr(cluster_host, "FEATURES", (*FEATURES, lambda _: [slow]))
    cluster = make_cluster()
    leader, other = cluster.wait_leader(), cluster.followers()[0]
    cluster.simulation.call(leader.raft.member.transfer_leadership, cluster.node(other).meta.id)
    wait_replaced(cluster, leader)
    cluster.fairway("raft", "transfer", leader.name, host=other)
    cluster.sleep(5)
    assert cluster.leader() is leader
    cluster.fairway("node", "ls")


@pytest.mark.parametrize("delay_s", [4, 12], ids=["beyond host_down_ms", "beyond host_restart_ms"])
def test_a_restart_of_the_leader_replaces_no_task_after_a_slow_election(cluster: Cluster, delay_s: int) -> None:
    cluster.load_image()
    cluster.deploy(APP)
    before = [task.meta.id for task in cluster.serving("site/web")]
    former, followers = cluster.wait_leader(), cluster.followers()
    former.kill_daemon()
    cluster.wait(lambda: elected(cluster) in followers, "another host is elected")
    cluster.sleep(0.0001)  # its main loop has seen that, and waits for the read barrier
    elected(cluster).stall_daemon(delay_s)
    assert wait_replaced(cluster, former) == pytest.approx(delay_s, abs=0.01)
    cluster.sleep(1)
    assert cluster.node(former).state == objects.NODE_STATE_SILENT
    cluster.make_whole()
    assert [task.meta.id for task in cluster.tasks("site/web")] == before


def test_a_leader_with_a_blocked_main_loop_keeps_its_term(cluster: Cluster) -> None:
    leader = cluster.wait_leader()
    term = leader.raft.status().term
    leader.stall_daemon(5)
    cluster.sleep(6)
    assert cluster.leader() is leader and leader.raft.status().term == term
    assert {node.state for node in cluster.store.table(objects.Node)} == {objects.NODE_STATE_READY}


def test_a_leader_with_a_full_disk_is_replaced_and_votes_again_when_there_is_room(cluster: Cluster) -> None:
    former, asked = cluster.wait_leader(), cluster.followers()[0]
    former.raft.disk.full = True
    cluster.fairway("node", "label", asked.name, "first=1", host=asked, ok=False)
    assert former.raft.status().disk_full or cluster.leader() is not former
    wait_replaced(cluster, former)
    cluster.fairway("node", "label", asked.name, "second=2", host=asked)
    former.raft.disk.full = False
    revision = cluster.store.revision
    cluster.wait(lambda: former.raft.status().applied_revision >= revision, "it has caught up")
    assert former.raft.status().role == "follower"


def test_connections_to_a_silent_host_time_out_and_return_with_it(cluster: Cluster) -> None:
    leader, (lost, idle) = wait_replicated(cluster), cluster.followers()
    node_id = cluster.node(lost).meta.id

    def connected(host: Host) -> bool:
        return any(peer.connected and peer.node_id == node_id for peer in host.raft.status().peers)

    cluster.wait(lambda: connected(leader) and connected(idle), "both are connected to it")
    lost.cut_power()
    cluster.fairway("token", "create", host=leader)  # TCP counts from the next packet, and a heartbeat may not be due
    busy_s = cluster.wait(lambda: not connected(leader), "heartbeats are not acknowledged")
    assert 5 <= busy_s < 5.5
    assert busy_s + cluster.wait(lambda: not connected(idle), "keep-alive probes are not answered") < 7.5
    lost.power_on()
    assert cluster.wait(lambda: connected(leader) and connected(idle), "both are connected again") < 3.5


@pytest.mark.parametrize("through", ["the leader", "its successor", "a third host"])
def test_changes_that_arrive_during_a_hand_over_are_made_once(cluster: Cluster, through: str) -> None:
    former, (wanted, third) = cluster.wait_leader(), cluster.followers()
    stub = cluster.control({"the leader": former, "its successor": wanted, "a third host": third}[through])
    names, answers = [f"token-{number}" for number in range(60)], []

    async def create(name: str, after_s: float) -> None:
        await trio.sleep(after_s)
        try:
            answers.append(
                (
                    await stub.CreateToken(control.CreateTokenRequest(name=name, role=objects.NODE_ROLE_WORKER))
                ).token.meta.name
            )
        except grpc.aio.AioRpcError as error:
            answers.append(error.details())

    for number, name in enumerate(names):
        cluster.simulation.start(partial(create, name, number / 2000))
    cluster.wait(lambda: answers, "the first change is made")
    cluster.simulation.call(former.raft.member.transfer_leadership, cluster.node(wanted).meta.id)
    assert len(answers) < len(names)
    cluster.wait(lambda: len(answers) == len(names), "all calls are answered")
    assert sorted(answers) == sorted(names)
    stored = [token["meta"]["name"] for token in cluster.json("token", "ls")]
    assert sorted(name for name in stored if name in names) == sorted(names)
