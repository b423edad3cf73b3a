"""`fairway cluster rotate-ca` and `rotate-key`, and what becomes of contexts, tokens and a stolen voter's files."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from typing import Any

import grpc
import pytest

from connection import contexts
from daemon.node.config.sections import JoinConfig
from daemon.node.identity.authority import cluster_of, open_authority
from daemon.node.identity.certificates import certificate_pem
from daemon.node.identity.identity import Identity
from daemon.node.identity.key_wrapping import unwrap
from daemon.node.identity.keys import certificate_request_pem, new_private_key, private_key_pem
from daemon.node.identity.sealing import SealBroken, unseal
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.contexts_pb2 import RenewContextRequest
from proto.control_pb2_grpc import LocalStub
from proto.host_pb2 import FindLeaderRequest
from proto.host_pb2_grpc import HostStub
from proto.rotation_pb2 import StartRotationRequest
from tests.simulated.access.accounts import create_token, pem_of, stored_contexts, with_token
from tests.simulated.rotation.rotating import (
    PHASES,
    api,
    api_channel,
    assert_all_current,
    operator_credentials,
    sealed_fields,
    start,
    wait_phase,
)
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.wires.http2 import Credentials

LATE_TALKER = """
name: talker
services:
  web: {image: "static-web:1", init: true, command: [sh, -c, "sleep 30; echo late; sleep infinity"]}
"""
SLOW_STARTER = """
services:
  web:
    image: static-web:1
    command: [sh, -c, "sleep 20; touch /tmp/up; sleep infinity"]
    healthcheck: {test: "test -e /tmp/up", interval: 5s, retries: 20}
"""


def refusal(cluster: Cluster, method: Callable[..., object], request: object) -> str:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        cluster.call(method, request)
    return caught.value.details()


def invite(cluster: Cluster, name: str, role: str = "viewer") -> None:
    invitation = cluster.fairway("auth", "invite", name, "--role", role, "-q").stdout.strip()
    cluster.fairway("auth", "accept", invitation, "--name", name)


def copy_context(cluster: Cluster, name: str, to: str, **pem: bytes) -> None:
    contexts.add(
        stored_contexts(cluster), to, stored_contexts(cluster).find(name).addresses, {**pem_of(cluster, name), **pem}
    )


def test_contexts_and_tokens_outlast_rotations(
    make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = make_cluster(hosts=1)
    cluster.fairway("context", "create", "mine")
    copy_context(cluster, "mine", "copy")
    for name in ("busy", "idle", "gone"):
        invite(cluster, name, "admin")
    cluster.fairway("auth", "revoke", "gone")
    token = cluster.fairway("auth", "token", "create", "ci", "--role", "admin", "-q").stdout.strip()

    def use_token() -> None:
        with monkeypatch.context() as patch:
            patch.setenv("FAIRWAY_TOKEN", token)
            cluster.fairway("token", "ls")

    copy_context(cluster, "idle", "watching")
    watching = cluster.start("events", "--follow", "--context", "watching")
    detached = cluster.fairway("auth", "rotate-ca", "--detach", "--context", "mine")
    assert "Phase 1 of 3" in detached.stdout and "rotate-ca --stolen" in detached.stdout
    assert "replaces less" in cluster.fairway("auth", "rotate-key", ok=False).stderr
    for phase in PHASES.values():
        wait_phase(cluster, phase)
        cluster.sleep(0.1)
        use_token()
        for name in ("mine", "busy"):
            cluster.fairway("token", "ls", "--context", name)
    attached = cluster.fairway("auth", "rotate-ca", "--context", "busy")
    assert "running already" in attached.stderr and "CA:          replaced" in attached.stdout
    assert "Phase 3 of 3" in cluster.fairway("auth", "rotate-ca", "--context", "busy").stderr
    use_token()
    for name in ("mine", "copy", "busy", "idle"):
        cluster.fairway("token", "ls", "--context", name)
        assert pem_of(cluster, name)["ca"] == cluster_of(cluster.store).ca_certificate_pem
    assert "revoked" in cluster.fairway("ls", "--context", "gone", ok=False).stderr
    assert "does not replace the CA" in cluster.fairway("auth", "rotate-key").stdout
    assert watching.stdout.count("rotated") == 3 and not watching.done
    assert cluster.json("auth", "rotation")["rotation"]["number"] == 3


@pytest.mark.release
def test_logs_events_and_a_waiting_deploy_carry_on(cluster: Cluster, image: None) -> None:
    """Each begins shortly before the old CA is dropped, and has nothing to say until afterwards.

    Compare gravitational/teleport#14753."""
    cluster.deploy(LATE_TALKER)
    cluster.fairway("context", "create", "mine")
    token, follower = create_token(cluster, "ci", "--role", "deployer"), cluster.followers()[0]
    (cluster.folder / "slow.yaml").write_text(SLOW_STARTER)
    start(cluster)

    def watch(app: str, *options: str) -> list[Any]:
        commands = (
            ("logs", "-f", "talker/web"),
            ("events", "--follow", "--since", "0s", "--app", "talker"),
            ("deploy", str(cluster.folder / "slow.yaml"), "--name", app),
        )
        return [cluster.start(*each, *options, host=follower) for each in commands]

    watching = [watch("by-root"), watch("by-context", "--context", "mine")]
    with with_token(token, address=follower.address):
        watching.append(watch("by-token"))
    wait_phase(cluster)
    assert not [each.result().stderr for commands in watching for each in commands if each.done]
    cluster.poll(lambda: all(logs.stdout and deploy.done for logs, _, deploy in watching), "all go on", 40, every_s=1)
    cluster.fairway("scale", "talker/web=0")
    cluster.poll(lambda: all(events.stdout for _, events, _ in watching), "the event is shown", every_s=1)
    for logs, _, deploy in watching:
        assert logs.stdout.count("late") == 1 and deploy.result().returncode == 0


def test_a_context_remembers_another_join_port(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=1, join=JoinConfig(port=9445))
    cluster.fairway("context", "create", "mine")
    cluster.fairway("ls", "--context", "mine")
    cluster.fairway("auth", "rotate-ca")
    cluster.fairway("ls", "--context", "mine")


def test_the_files_of_a_removed_voter_open_nothing_and_get_no_call_accepted(cluster: Cluster) -> None:
    cluster.fairway("secret", "create", "password", "-", stdin="hunter2")
    cluster.fairway("context", "create", "mine")
    copy_context(cluster, "mine", "left-on-the-host")
    invite(cluster, "anna")
    leader, (lost, other) = cluster.wait_leader(), cluster.followers()
    join_token = cluster.fairway("token", "create", "-q").stdout.strip()
    old = Identity.load(shutil.copytree(lost.config.identity_folder, cluster.folder / "copy"))
    old_ca = open_authority(cluster_of(cluster.store), old.cluster_key)
    lost.cut_power()
    cluster.wait_stored(lambda: cluster.node(lost).state == objects.NODE_STATE_DOWN, "it is down")
    assert f"host rm --force {lost.name}" in cluster.fairway("auth", "rotate-ca", "--stolen", ok=False).stderr
    cluster.fairway("node", "rm", "--force", lost.name)

    key, now_unix_ms = new_private_key(), leader.clock.unix_ns() // 10**6
    name = cluster.json("auth", "whoami", "--context", "mine")["actor"].partition("/")[2]
    forged = old_ca.sign_operator(key.public_key(), old.cluster_id, name, now_unix_ms)
    copy_context(cluster, "mine", "forged", certificate=forged, key=private_key_pem(key))
    connected = api(other, Credentials(old.ca_pem, forged))
    ended: list[str] = []

    async def follow() -> None:
        events = connected.ListEvents(control.ListEventsRequest(follow=True))
        try:
            while await events.read():
                pass
        except grpc.aio.AioRpcError as error:
            ended.append(error.details())

    cluster.simulation.start(follow)
    command = cluster.start("auth", "rotate-ca", "--stolen", "--context", "mine")
    renewal = RenewContextRequest(request_pem=certificate_request_pem(key))
    for phase in (PHASES["trust"], PHASES["renew"]):
        wait_phase(cluster, phase)
        cluster.sleep(0.1)
        assert "only keys on record" in refusal(cluster, connected.RenewContext, renewal)
        assert "needs a certificate from the new one" in refusal(
            cluster, connected.CreateToken, control.CreateTokenRequest()
        )
        again = StartRotationRequest(ca=True, operator_request_pem=renewal.request_pem)
        assert not cluster.call(connected.StartRotation, again).operator_certificate_pem
    done = command.result()
    assert done.returncode == 0 and "secrets: password" in done.stdout, done.stderr
    assert ended == ["the call was ended because the cluster's CA was replaced; connect again"]
    assert "CA that has been replaced" in refusal(cluster, connected.ListApps, control.ListAppsRequest())

    cluster.fairway("secret", "create", "later", "-", "--context", "mine", stdin="s3cret")
    cluster.fairway("ls", "--context", "anna")
    assert_all_current(cluster, [leader, other])
    for value in sealed_fields(cluster).values():
        with pytest.raises(SealBroken):
            unseal(old.cluster_key, *value)
    for node in cluster.store.table(objects.Node):
        with pytest.raises(SealBroken):
            unwrap(node, old.key)
    present_ca = cluster_of(cluster.store).ca_certificate_pem
    for host in (leader, other):
        as_operator = api(host, Credentials(present_ca, forged))
        as_node = HostStub(api_channel(host, host, Credentials(present_ca, certificate_pem(old.certificate))))
        assert "failed to connect" in refusal(cluster, as_operator.ListApps, control.ListAppsRequest())
        assert "failed to connect" in refusal(cluster, as_node.FindLeader, FindLeaderRequest())
    for context in ("left-on-the-host", "forged"):
        failed = cluster.fairway("ls", "--context", context, ok=False).stderr
        assert "the cluster's CA was replaced" in failed and "fairway context add-admin" in failed
    joining = LocalStub(cluster.new_host().wires.local_channel())
    cluster.sleep(1)
    assert "revoked" in refusal(
        cluster, joining.Join, control.JoinClusterRequest(address=leader.address, token=join_token)
    )


@pytest.mark.release
def test_the_command_outlasts_the_leader_and_names_a_host_that_it_waits_for(cluster: Cluster) -> None:
    cluster.fairway("context", "create", "mine")
    leader, (frozen, other) = cluster.wait_leader(), cluster.followers()
    frozen.freeze_daemon()
    late = cluster.fairway("auth", "rotate-ca", "--timeout", "4s", "--context", "mine", host=other, ok=False)
    assert late.returncode == 4 and f"Waiting for {frozen.name}: no answer" in late.stderr
    frozen.thaw_daemon()
    command = cluster.start("auth", "rotate-ca", "--context", "mine", host=other)
    wait_phase(cluster, PHASES["renew"])
    leader.cut_power()
    assert f"Not waited for: {leader.name}" in command.result().stdout


def test_bad_requests_change_nothing(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=1)
    stub = api(cluster.hosts[0], operator_credentials(cluster))
    for fields, words in (
        ({}, "choose what to replace"),
        ({"ca": True, "stolen": True}, "both the CA and the cluster key"),
        ({"ca": True, "skip_nodes": ["nowhere"]}, "nowhere"),
        ({"ca": True, "operator_request_pem": b"nonsense"}, "operator_request_pem"),
        ({"key": True, "request_id": "x" * 100}, "request id"),
    ):
        assert words in refusal(cluster, stub.StartRotation, StartRotationRequest(**fields))
    assert "never replaced" in cluster.fairway("auth", "rotation").stdout
    start(cluster, request_id="once")
    wait_phase(cluster)
    assert start(cluster, request_id="once").rotation.number == 1
