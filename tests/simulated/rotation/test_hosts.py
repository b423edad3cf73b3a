"""Hosts that are off, stuck, new or removed while the CA and the key are replaced."""

from __future__ import annotations

import errno
from collections.abc import Callable
from copy import deepcopy
from pathlib import Path

import grpc
import pytest

from daemon.node.identity.certificates import NODE_LIFETIME_DAYS
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.control_pb2_grpc import LocalStub
from proto.process import durable
from proto.rotation_pb2 import GetRotationRequest, Rotation
from tests.simulated.access.accounts import put
from tests.simulated.rotation.rotating import (
    PHASES,
    api,
    assert_all_current,
    identity_of,
    operator_credentials,
    rotate,
    start,
    wait_phase,
)
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.host import Host


def wait_down(cluster: Cluster, *hosts: Host) -> None:
    for host in hosts:
        host.cut_power()
    cluster.wait_stored(lambda: all(cluster.node(each).state == objects.NODE_STATE_DOWN for each in hosts), "down")


def wait_caught_up(cluster: Cluster, voter: Host) -> None:
    """A voter takes the new key from the log, which can arrive after the host is ready."""
    cluster.wait(lambda: voter.raft.member.store.revision == cluster.store.revision, "the voter has the log", 5)
    cluster.sleep(0.1)


def test_a_voter_and_a_worker_return_after_two_rotations(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=3, workers=1)
    voter, worker = cluster.followers()[0], cluster.hosts[3]
    wait_down(cluster, voter, worker)
    rotate(cluster)
    rotate(cluster)
    voter.power_on()
    worker.power_on()
    assert cluster.wait_steady() < 5
    wait_caught_up(cluster, voter)
    assert_all_current(cluster)


@pytest.mark.release
def test_hosts_return_after_a_rotation_when_all_certificates_have_expired(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=3, workers=1)
    voter = cluster.followers()[0]
    wait_down(cluster, voter, cluster.hosts[3])
    rotate(cluster)
    for host in cluster.hosts:
        host.jump_clock((NODE_LIFETIME_DAYS + 1) * 86_400)
        if host.powered:
            host.cut_power()
    cluster.make_whole()
    wait_caught_up(cluster, voter)
    assert_all_current(cluster)


def test_a_returning_voter_completes_a_majority(cluster: Cluster) -> None:
    leader, (absent, other) = cluster.wait_leader(), cluster.followers()
    cluster.sleep(2)  # until it has saved where the others are
    wait_down(cluster, absent)
    rotate(cluster)
    leader.cut_power()
    absent.power_on()
    cluster.wait_steady()
    cluster.fairway("secret", "create", "password", "-", stdin="hunter2", host=absent)
    assert_all_current(cluster, [absent, other])


@pytest.mark.parametrize("phase", PHASES)
@pytest.mark.release
def test_all_hosts_lose_power_at_once(cluster: Cluster, phase: str) -> None:
    start(cluster)
    wait_phase(cluster, PHASES[phase])
    for host in cluster.hosts:
        host.cut_power()
    cluster.make_whole()
    wait_phase(cluster)
    assert_all_current(cluster)


@pytest.mark.release
def test_an_old_token_admits_voters_in_each_phase_and_they_take_over(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=1)
    founder = cluster.hosts[0]
    cluster.fairway("secret", "create", "password", "-", stdin="hunter2")
    start(cluster)
    for phase in (*PHASES.values(), Rotation.PHASE_DONE):
        wait_phase(cluster, phase)
        cluster.add_host()
    cluster.wait_steady()
    assert_all_current(cluster)
    wait_down(cluster, founder)
    cluster.fairway("node", "rm", "--force", founder.name)
    rotate(cluster)
    assert_all_current(cluster, cluster.hosts[1:])


@pytest.mark.release
def test_a_token_of_the_new_ca_admits_a_voter_while_the_old_one_is_trusted(cluster: Cluster) -> None:
    newcomer = cluster.new_host()
    start(cluster)
    wait_phase(cluster, PHASES["renew"])
    cluster.sleep(0.5)
    token = cluster.fairway("token", "create", "-q").stdout.strip()
    cluster.fairway("join", cluster.followers()[0].address, "--token", token, host=newcomer)
    wait_phase(cluster)
    cluster.wait_steady()
    assert_all_current(cluster)


def test_a_removed_host_that_returns_learns_that_it_was_removed(cluster: Cluster) -> None:
    host = cluster.followers()[0]
    wait_down(cluster, host)
    cluster.fairway("node", "rm", "--force", host.name)
    rotate(cluster)
    host.power_on()
    cluster.wait(lambda: host.daemon is not None and host.daemon.phase == "removed", "it has left")
    assert identity_of(host) is None


@pytest.mark.release
def test_a_host_that_finds_no_voter_joins_again_with_a_new_token(cluster: Cluster) -> None:
    host = cluster.followers()[0]
    wait_down(cluster, host)
    cluster.fairway("node", "rm", "--force", host.name)
    rotate(cluster)
    rotate(cluster)
    identity_of(host).remember([])
    (host.config.host.state_folder / "host-state.pb").unlink()
    host.power_on()
    token = cluster.call(cluster.control().CreateToken, control.CreateTokenRequest(role=objects.NODE_ROLE_VOTER)).text
    request = control.JoinClusterRequest(address=cluster.wait_leader().address, token=token)
    cluster.call(LocalStub(host.wires.local_channel()).Join, request, wait_for_ready=True)
    cluster.wait_steady()
    assert_all_current(cluster)


@pytest.mark.release
def test_a_host_with_a_full_disk_is_named_and_can_be_skipped(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    host, write = cluster.followers()[0], durable.write

    def full(path: Path, *arguments: object) -> None:
        if path.parent == host.config.identity_folder:
            raise OSError(errno.ENOSPC, "No space left on device")
        write(path, *arguments)

    with monkeypatch.context() as patch:
        patch.setattr(durable, "write", full)
        start(cluster)
        cluster.sleep(5)
        reply = cluster.call(cluster.control().GetRotation, GetRotationRequest())
        assert reply.rotation.phase == Rotation.PHASE_TRUST
        assert reply.waiting_for == [f"{host.name}: cannot save the cluster's CAs: No space left on device"]
        assert start(cluster, skip_nodes=[host.name]).was_running
        wait_phase(cluster)
    cluster.sleep(20)
    cluster.wait_steady()
    assert_all_current(cluster)


def test_voters_of_an_older_release_store_their_public_keys(cluster: Cluster) -> None:
    assert not any("renew" in line for _, _, line in cluster.log)
    absent = cluster.followers()[0]
    wait_down(cluster, absent)
    for host in cluster.hosts:
        node = deepcopy(cluster.node(host))
        node.public_key = b""
        put(cluster, node)
    cluster.sleep(1)
    with pytest.raises(grpc.aio.AioRpcError, match=f"cannot be encrypted for {absent.name}"):
        start(cluster)
    cluster.make_whole()
    cluster.wait_stored(lambda: cluster.node(absent).public_key, "its key is stored")
    rotate(cluster)
    assert_all_current(cluster)


@pytest.mark.release
def test_a_spare_voter_gets_the_key_with_its_vote(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=4)
    (spare,) = (host for host in cluster.hosts if not cluster.node(host).voter)
    cluster.sleep(5)  # it is sent the log once, and then no more
    rotate(cluster)
    assert "run the command on a host that votes" in cluster.fairway("context", "create", host=spare, ok=False).stderr
    gone = next(host for host in cluster.followers() if host is not spare)
    wait_down(cluster, gone)
    cluster.fairway("node", "rm", "--force", gone.name)
    cluster.wait_stored(lambda: cluster.node(spare).voter, "the spare votes")
    assert_all_current(cluster, [spare])


def test_after_a_rotation_clients_do_not_take_a_worker_for_the_api(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=1, workers=1)

    def answers() -> list[grpc.StatusCode]:
        """The worker refuses a call only after the client has accepted its certificate."""
        credentials, found = operator_credentials(cluster), []
        for host in cluster.hosts[1:]:
            with pytest.raises(grpc.aio.AioRpcError) as refusal:
                cluster.call(api(host, credentials).ListApps, control.ListAppsRequest())
            found.append(refusal.value.code())
        return found

    assert answers() == [grpc.StatusCode.PERMISSION_DENIED]
    rotate(cluster)
    cluster.add_host(worker=True)
    cluster.wait_steady()
    assert answers() == [grpc.StatusCode.UNAVAILABLE] * 2
