"""`host promote`: a worker becomes a host that may vote, whatever fails on the way."""

from __future__ import annotations

import errno
import json
import shutil

import grpc
import pytest
import trio

from connection.failure import EXIT_FAILED, EXIT_TIMED_OUT
from daemon.node.errors import Refused
from daemon.node.identity.certificates import serves_api
from daemon.node.identity.identity import CLUSTER_KEY_FILE, Identity
from daemon.operations.join.server import JoinServer
from daemon.server.cluster_host import ClusterHost
from proto import objects_pb2 as objects
from proto.control_pb2_grpc import ControlStub
from proto.process.grpc_trio import call
from proto.promotion_pb2 import PromoteNodeRequest, ReadClusterKeyRequest
from tests.simulated import metrics_port, stretched
from tests.simulated.access.accounts import add_account, grant
from tests.simulated.audit.records import records
from tests.simulated.builds import run_older_build
from tests.simulated.repair.notes import back_up, database, reboot
from tests.simulated.rotation import rotating
from tests.simulated.rotation.rotating import identity_of
from tests.simulated.volumes import replicated
from tests.simulated.world.consensus.system import FakeSystem

ON_WORKERS = """
name: edge
services:
  web:
    image: static-web:1
    deploy: {mode: global, placement: {constraints: ["node.role == worker"]}}
"""


def is_worker(cluster, host) -> bool:
    on_disk = identity_of(host).membership.voter or (host.config.identity_folder / CLUSTER_KEY_FILE).exists()
    return cluster.node(host).role == objects.NODE_ROLE_WORKER and not on_disk


def refused(cluster, host) -> str:
    done = cluster.fairway("node", "promote", host.name, ok=False)
    assert done.returncode == EXIT_FAILED and is_worker(cluster, host)
    return done.stderr


def close_raft_port(monkeypatch, host) -> None:
    """No host can reach this one's Raft port, and it reaches none."""
    connect = FakeSystem.connect

    async def unless_closed(system, address, port):
        if address == host.address or system._thread.host is host:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
        return await connect(system, address, port)

    monkeypatch.setattr(FakeSystem, "connect", unless_closed)


def voters(cluster) -> set[str]:
    return {host.name for host in cluster.hosts if cluster.node(host).voter}


def running(host) -> set[str]:
    return {name for name, each in host.containerd.containers.items() if each in host.containerd.running()}


def test_a_promoted_host_keeps_its_task_and_volume_and_can_lead(make_cluster):
    cluster = make_cluster(hosts=2, workers=1)
    first, worker = cluster["host-1"], cluster["host-3"]
    data = replicated(cluster, worker)
    node_id, containers, claim = cluster.node(worker).meta.id, running(worker), data.volume.claim.number
    reply = cluster.json("node", "promote", worker.name)
    assert (reply["state"], reply["voter_count"], reply["node"]["meta"]["id"]) == ("votes", 3, node_id)
    assert not reply["node"]["wrapped_cluster_key"]
    (record,) = records(cluster, action="promote-node")
    assert (record["actor"], record["target"]) == ("local/root", worker.name)
    assert not cluster.node(worker).life.stop

    cluster.fairway("raft", "transfer", worker.name)
    first.cut_power()
    cluster.sleep(90)
    cluster.fairway("secret", "create", "sealed", "-", stdin="by the new leader", host=worker)
    data.wait_write(worker)
    assert (running(worker), data.writers(), data.volume.claim.number) == (containers, 1, claim)


def test_a_fourth_host_becomes_a_spare_that_replaces_a_lost_voter(make_cluster):
    cluster = make_cluster(hosts=3, workers=1)
    worker = cluster["host-4"]
    for _ in range(2):
        assert "host-4 is a spare" in cluster.fairway("node", "promote", worker.name).stdout
        assert not cluster.node(worker).voter and len(worker.daemon.parts.voter.store.table(objects.Node)) == 4
    assert "host-1 votes now" in cluster.fairway("node", "promote", "host-1").stdout
    cluster["host-2"].cut_power()
    cluster.wait_stored(lambda: cluster.node(worker).voter, "the spare votes", 400)


def test_a_host_with_a_closed_port_keeps_no_spare_from_voting(make_cluster, monkeypatch):
    cluster = make_cluster(hosts=3, workers=2)
    close_raft_port(monkeypatch, cluster["host-4"])
    done = cluster.fairway("node", "promote", "host-4", "--timeout", "1m", ok=False)
    assert done.returncode == EXIT_TIMED_OUT and "7444/tcp" in done.stderr
    assert "host-5 is a spare" in cluster.fairway("node", "promote", "host-5", "--timeout", "2m").stdout
    cluster["host-2"].cut_power()
    cluster.wait_stored(lambda: voters(cluster) == {"host-1", "host-3", "host-5"}, "the spare votes", 400)


def test_a_host_with_a_closed_port_does_not_leave_two_voters(make_cluster, monkeypatch):
    cluster = make_cluster(hosts=1, workers=2)
    cluster.fairway("node", "promote", "host-2")
    with monkeypatch.context() as patched:
        close_raft_port(patched, cluster["host-3"])
        assert cluster.fairway("node", "promote", "host-3", "--timeout", "2m", ok=False).returncode == EXIT_TIMED_OUT
        assert voters(cluster) == {"host-1"}
        assert "host-3 gets no vote" in " ".join(cluster.fairway("doctor", ok=False).stdout.split())
    assert cluster.json("node", "promote", "host-3")["voter_count"] == 3


def test_a_spare_knows_the_tokens_that_were_made_after_it_caught_up(make_cluster):
    cluster = make_cluster(hosts=3, workers=1)
    cluster.fairway("node", "promote", "host-4")
    cluster.sleep(10)
    assert metrics_port.get(cluster, cluster["host-4"], metrics_port.viewer(cluster)).status == 200


def test_a_backup_from_before_the_promotion_is_restored(make_cluster, tmp_path):
    cluster = make_cluster(hosts=1, workers=1)
    (passphrase := tmp_path / "passphrase").write_text("a passphrase that is long enough\n")
    backup = back_up(cluster, str(passphrase))
    cluster.fairway("node", "promote", "host-2")
    reboot(cluster, lambda host: shutil.rmtree(database(host).parent), cluster["host-1"])
    cluster.fairway("restore", backup, "--passphrase-file", str(passphrase), "--yes")
    cluster.sleep(60)
    assert "still has the cluster key" in " ".join(cluster.fairway("doctor", ok=False).stdout.split())
    assert "is a spare" in cluster.fairway("node", "promote", "host-2").stdout
    cluster.wait_stored(lambda: not cluster.node(cluster["host-2"]).conditions, "its condition ends")


def test_the_command_says_when_another_host_is_needed(make_cluster):
    cluster = make_cluster(hosts=1, workers=2)
    done = cluster.fairway("node", "promote", "host-2")
    assert "is a spare" in done.stdout and "`fairway host promote host-3`" in done.stderr
    done = cluster.fairway("node", "promote", "host-3")
    assert (done.stdout, done.stderr) == ("host-3 votes now. The cluster has 3 voters.\n", "")


@pytest.mark.parametrize("victim", ["host", "leader"])
@pytest.mark.parametrize("step", ["role stored", "certificate", "key saved", "identity saved", "raft runs"])
def test_a_crash_at_any_step_is_survived(make_cluster, step, victim):
    cluster = make_cluster(hosts=4, workers=1)
    cluster.load_image()
    cluster.deploy(ON_WORKERS.replace("node.role == worker", "node.hostname == host-5"))
    worker, leader = cluster["host-5"], cluster.wait_leader()
    asked = next(host for host in cluster.followers() if cluster.node(host).voter)
    containers, identity = running(worker), worker.daemon.parts.identity
    reached = {
        "role stored": lambda: cluster.node(worker).role == objects.NODE_ROLE_VOTER,
        "certificate": lambda: cluster.node(worker).public_key,
        "key saved": (worker.config.identity_folder / CLUSTER_KEY_FILE).exists,
        "identity saved": lambda: identity.membership.voter,
        "raft runs": lambda: worker.daemon.parts is not None and worker.daemon.parts.voter is not None,
    }
    command = cluster.start("node", "promote", worker.name, "-o", "json", host=asked)
    cluster.wait(reached[step], step)
    crashed = worker if victim == "host" else leader
    crashed.kill_daemon()
    cluster.sleep(3)
    crashed.start_daemon()
    cluster.wait(lambda: command.done, "the command ends", 120)
    if command.result().returncode:  # the leader died before it answered
        assert victim == "leader" and "not known" in command.result().stderr
    else:
        assert json.loads(command.result().stdout)["state"] == "votes"
    assert cluster.json("node", "promote", worker.name)["state"] == "votes"
    cluster.wait_steady()
    assert len(containers) == 1 and running(worker) == containers
    rotating.assert_all_current(cluster)


def test_a_host_that_is_slow_to_restart_keeps_its_tasks(make_cluster, monkeypatch):
    cluster = make_cluster(hosts=3, workers=1)
    cluster.load_image()
    cluster.deploy(ON_WORKERS.replace("node.role == worker", "node.hostname == host-4"))
    containers, start = running(cluster["host-4"]), ClusterHost.run

    async def start_late(*arguments, **options):
        await trio.sleep(45)
        return await start(*arguments, **options)

    monkeypatch.setattr(ClusterHost, "run", start_late)
    assert "is a spare" in cluster.fairway("node", "promote", "host-4").stdout
    cluster.wait_steady()
    assert running(cluster["host-4"]) == containers and not cluster.node(cluster["host-4"]).life.changing_role


def test_a_promotion_goes_on_when_a_lost_host_returns(make_cluster):
    cluster = make_cluster(hosts=2, workers=1)
    worker = cluster["host-3"]
    command = cluster.start("node", "promote", worker.name)
    cluster.wait(lambda: cluster.node(worker).role == objects.NODE_ROLE_VOTER, "the role is stored")
    worker.cut_power()
    cluster.wait(lambda: command.done, "the command ends", 120)
    assert command.result().returncode == EXIT_FAILED and "has the role voter already" in command.result().stderr
    worker.power_on()
    cluster.wait_stored(lambda: cluster.node(worker).voter, "it votes", 120)


@pytest.mark.parametrize(
    ("owner", "method", "error", "said"),
    [
        (Identity, "prepare_voter", OSError(errno.ENOSPC, "No space left"), "key cannot be saved: No space left"),
        (Identity, "change_role", OSError(errno.ENOSPC, "No space left"), "role cannot be saved: No space left"),
        (JoinServer, "run", Refused("the port is taken"), "did not start as a voter: the port is taken"),
    ],
)
def test_a_host_that_cannot_take_the_role_stays_a_working_host(make_cluster, monkeypatch, owner, method, error, said):
    def fail(*_arguments, **_options):
        raise error

    cluster = make_cluster(hosts=3, workers=1)
    worker = cluster["host-4"]
    with monkeypatch.context() as patched:
        patched.setattr(owner, method, fail)
        done = cluster.fairway("node", "promote", worker.name, "--timeout", "30s", ok=False)
    assert done.returncode == EXIT_TIMED_OUT and said in done.stderr.splitlines()[-1]
    assert cluster.node(worker).state == objects.NODE_STATE_READY and not identity_of(worker).membership.voter
    assert "is a spare" in cluster.fairway("node", "promote", worker.name).stdout
    cluster.wait_stored(lambda: not cluster.node(worker).conditions, "its condition ends")


def test_only_an_admin_of_the_cluster_promotes(make_cluster):
    cluster = make_cluster(hosts=1, workers=1)
    leader, worker = cluster.hosts
    holder = add_account(cluster, "anna", grant("developer"), grant("admin", "default"))
    assert "lacks the right 'admin'" in holder.fairway("node", "promote", worker.name, ok=False).stderr
    assert "has no say" in cluster.fairway("node", "promote", worker.name, host=worker, ok=False).stderr

    async def codes():
        peers, place = worker.daemon.parts.peers, (cluster.node(leader).meta.id, leader.address, leader.config.api.port)
        found = []
        for method, request in (
            (ControlStub(peers.channel(*place)).PromoteNode, PromoteNodeRequest(node=worker.name)),
            (peers.host(*place).ReadClusterKey, ReadClusterKeyRequest()),
        ):
            with pytest.raises(grpc.aio.AioRpcError) as raised:
                await call(method(request))
            found.append(raised.value.code())
        return found

    assert cluster.simulation.call(codes) == [grpc.StatusCode.PERMISSION_DENIED] * 2
    with pytest.raises(grpc.aio.AioRpcError, match="is a worker"):
        cluster.call(cluster.control().PromoteNode, PromoteNodeRequest(node=worker.name, status_only=True))
    assert is_worker(cluster, worker)


def test_a_host_that_is_down_or_has_a_port_taken_is_refused(make_cluster):
    cluster = make_cluster(hosts=1, workers=2)
    _, down, busy = cluster.hosts
    down.cut_power()
    busy.kernel.listen("server", busy.config.raft.port)
    cluster.sleep(60)
    assert "host-2 is down" in refused(cluster, down)
    assert f"server on host-3 has the port {busy.config.raft.port}/tcp" in refused(cluster, busy)
    assert "promote host-3" in " ".join(cluster.fairway("doctor", ok=False).stdout.split())


@pytest.mark.parametrize("old", ["host-1", "host-2"])
def test_an_older_build_on_the_host_or_a_voter_is_refused(make_cluster, old):
    cluster = make_cluster(hosts=1, workers=1)
    run_older_build(cluster, cluster[old])
    assert f"fairway on {old} is too old for a promotion" in refused(cluster, cluster["host-2"])


def test_tasks_that_need_a_worker_are_named_first(make_cluster):
    cluster = make_cluster(hosts=1, workers=1)
    cluster.load_image()
    cluster.deploy(ON_WORKERS)
    assert "the tasks of edge/web on host-2 may only run on a worker" in refused(cluster, cluster["host-2"])
    cluster.fairway("node", "promote", "host-2", "--force")
    cluster.wait_serving("edge/web", 0)


def test_promotions_and_rotations_take_turns(make_cluster):
    cluster = make_cluster(hosts=2, workers=1)
    worker = cluster["host-3"]
    rotating.start(cluster)
    assert "keys are being replaced" in refused(cluster, worker)
    rotating.wait_phase(cluster)
    assert not serves_api(identity_of(worker).certificate)
    cluster.fairway("node", "promote", worker.name)
    assert serves_api(identity_of(worker).certificate)
    rotating.assert_all_current(cluster)
    rotating.rotate(cluster)
    rotating.assert_all_current(cluster)


def test_voters_in_several_sites_need_public_addresses(make_cluster):
    cluster = make_cluster(hosts=0)
    places = [("home", stretched.HOME), ("shop", stretched.NAT), ("office", stretched.NAT)]
    _, hidden, *public = stretched.form(cluster, [("cloud", stretched.NAT)], places)
    assert f"{hidden.name} would have none" in refused(cluster, hidden)
    assert f"promote {public[0].name}" in " ".join(cluster.fairway("doctor", ok=False).stdout.split())
    assert [cluster.json("node", "promote", each.name)["voter_count"] for each in public] == [1, 3]
