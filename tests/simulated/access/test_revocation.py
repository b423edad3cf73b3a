"""How fast a loss of rights takes effect, and that it lasts."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import grpc
import pytest

from daemon.access.rights import revocation_id
from daemon.node.identity.certificates import PeerIdentity, PeerKind
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.accounts_api_pb2 import ReturnRevocationsRequest
from proto.accounts_pb2 import Account, Revocation
from proto.process.grpc_trio import call
from proto.summaries_pb2 import WatchRequest
from tests.simulated.access.accounts import Holder, add_account, add_tenant, create_token, grant, with_token
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.host import Host

APP = """
name: shop
services:
  web: {image: "static-web:1", init: true, command: [sh, -c, "echo first; sleep 80; echo second; sleep infinity"]}
"""
REQUESTS = {
    "Logs": control.LogsRequest(targets=["shop/web"], follow=True, tail_lines=-1),
    "WatchTasks": control.ListTasksRequest(),
    "ListEvents": control.ListEventsRequest(follow=True),
    "Watch": WatchRequest(overview=True),
}


def open_streams(cluster: Cluster, holder: Holder, hosts: list[Host], methods: Any = REQUESTS) -> list[Any]:
    """Each item is None while its stream is open, and then the error that ended it."""
    ends: list[Any] = []

    async def read(index: int, host: Host, method: str) -> None:
        stream = getattr(holder.control(host), method)(REQUESTS[method])
        try:
            while await call(stream.read()) is not grpc.aio.EOF:
                pass
        except grpc.aio.AioRpcError as error:
            ends[index] = error

    for host in hosts:
        for method in methods:
            ends.append(None)
            cluster.simulation.start(read, len(ends) - 1, host, method)
    cluster.sleep(1)
    assert not any(ends)
    return ends


def revocations(cluster: Cluster) -> list[Revocation]:
    return list(cluster.wait_leader().daemon.parts.voter.store.table(Revocation))


def test_revocation_expiry_and_a_narrower_grant_end_streams_on_all_hosts(cluster: Cluster, image: None) -> None:
    cluster.deploy(APP)
    add_tenant(cluster, "other")
    soon_unix_ms = cluster.wait_leader().clock.unix_ns() // 1_000_000 + 8000
    holders = {
        "revoked": add_account(cluster, "revoked", grant("admin")),
        "narrowed": add_account(cluster, "narrowed", grant("viewer", "default"), grant("viewer", "default", "blog")),
        "kept": add_account(cluster, "kept", grant("viewer", "default"), grant("viewer", "other")),
        "expiring": add_account(cluster, "expiring", grant("viewer"), expires_unix_ms=soon_unix_ms),
    }
    ends = {name: open_streams(cluster, holder, cluster.hosts) for name, holder in holders.items()}
    cluster.fairway("auth", "revoke", "revoked")
    cluster.fairway("auth", "ungrant", "narrowed", "--tenant", "default")
    cluster.fairway("auth", "ungrant", "kept", "--tenant", "other")
    cluster.fairway("auth", "grant", "kept", "--role", "developer", "--tenant", "default")
    cluster.wait(lambda: all(ends["revoked"] + ends["narrowed"]), "the streams end", 1)
    assert not any(ends["expiring"])
    cluster.wait(lambda: all(ends["expiring"]), "the streams end at the expiry", 5)
    for name, words in (("revoked", "was revoked"), ("narrowed", "were reduced"), ("expiring", "has expired")):
        assert all(words in error.details() for error in ends[name])
    assert not any(ends["kept"])


@pytest.mark.parametrize("leads", [True, False])
def test_a_voter_that_is_cut_off_serves_only_admins(cluster: Cluster, image: None, leads: bool) -> None:
    cluster.deploy(APP)
    lonely = cluster.wait_leader() if leads else cluster.followers()[0]
    viewer, admin = add_account(cluster, "vera", grant("viewer")), add_account(cluster, "ada", grant("admin"))
    ends = [open_streams(cluster, each, [lonely]) for each in (viewer, admin)]
    cluster.links.partition([lonely])
    cluster.wait(lambda: all(map(all, ends)), "the streams end, since either account may have been revoked", 5)
    with pytest.raises(grpc.aio.AioRpcError, match="lost touch"):
        cluster.call(viewer.control(lonely).RaftStatus, control.RaftStatusRequest())
    assert not cluster.call(admin.control(lonely).RaftStatus, control.RaftStatusRequest()).quorum
    cluster.make_whole()
    cluster.poll(lambda: lonely.raft.status().quorum, "it follows the leader again", every_s=0.1)
    assert cluster.call(viewer.control(lonely).RaftStatus, control.RaftStatusRequest()).quorum


def test_a_limited_stream_outlasts_an_election(cluster: Cluster, image: None) -> None:
    cluster.deploy(APP)
    home = cluster.host_of(cluster.serving("shop/web")[0])
    if cluster.wait_leader() is home:
        cluster.fairway("raft", "transfer", cluster.followers()[0].name)
        cluster.wait_steady()
    ends = open_streams(cluster, add_account(cluster, "vera", grant("viewer")), [home], ["Logs"])
    cluster.wait_leader().cut_power()
    cluster.sleep(6)
    assert not any(ends)
    cluster.make_whole()


def test_following_logs_outlasts_the_certificate_and_a_restart(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=1)
    cluster.load_image()
    cluster.deploy(APP)
    with with_token(create_token(cluster, "ci", "--role", "viewer")):
        logs = cluster.start("logs", "-f", "shop/web")
    cluster.sleep(62)
    cluster.hosts[0].jump_clock(7200)
    cluster.hosts[0].kill_daemon()
    cluster.make_whole()
    cluster.poll(lambda: logs.done or "second" in logs.stdout, "the next line is shown", 30, every_s=1)
    assert not logs.done, logs.result().stderr
    cluster.fairway("auth", "revoke", "ci")
    cluster.wait(lambda: logs.done, "the command ends", 1)
    assert logs.result().returncode == 1 and "token/ci was revoked" in logs.result().stderr


def test_a_worker_returns_revocations_after_a_restore_and_can_invent_none(
    make_cluster: Callable[..., Cluster], tmp_path: Path, passphrase: str
) -> None:
    backup = (str(tmp_path / "backup"), "--passphrase-file", passphrase)
    cluster = make_cluster(hosts=1, workers=1)
    old, worker = cluster.hosts
    stolen, honest = (create_token(cluster, name, "--role", "viewer") for name in ("stolen", "honest"))
    cluster.fairway("backup", "create", *backup)
    cluster.fairway("auth", "rm", "stolen")
    cluster.fairway("auth", "rotate-key")
    cluster.fairway("auth", "revoke", "admin")
    cluster.sleep(1)
    old.cut_power()
    worker.kill_daemon()
    worker.start_daemon()
    fresh = cluster.new_host()
    cluster.sleep(1)
    said = cluster.fairway("restore", *backup, "--yes", "--address", fresh.address, host=fresh)
    assert "Grants, OIDC providers and rules, and join tokens" in said.stdout + said.stderr
    cluster.wait_leader()
    assert not revocations(cluster)
    join_token = cluster.fairway("token", "create", "--role", "worker", "-q", host=fresh).stdout.strip()
    cluster.fairway("join", fresh.address, "--token", join_token, host=worker)
    cluster.poll(lambda: len(revocations(cluster)) == 2, "the revocations are back", 3, every_s=0.1)
    with with_token(stolen, address=fresh.address):
        assert "token/stolen was revoked" in cluster.fairway("ls", host=fresh, ok=False).stderr
    assert cluster.json("auth", "show", "admin", "--context", "simulated", host=fresh)["state"] == "revoked"

    seen = revocations(cluster)[0]
    victims = {each.meta.id: f"token/{each.meta.name}" for each in fresh.daemon.parts.voter.store.table(Account)}
    victims[revocation_id(PeerIdentity(PeerKind.OPERATOR, "admin-2"))] = "operator/admin-2"
    invented = [Revocation(meta=objects.Meta(id=key, name=name), proof=seen.proof) for key, name in victims.items()]
    stub = worker.daemon.parts.peers.host(fresh.daemon.parts.identity.node_id, fresh.address, fresh.config.api.port)
    cluster.call(stub.ReturnRevocations, ReturnRevocationsRequest(revocations=invented))
    assert len(revocations(cluster)) == 2
    with with_token(honest, address=fresh.address):
        cluster.fairway("ls", host=fresh)


def test_a_revocation_survives_recovering_from_a_voter_that_missed_it(cluster: Cluster) -> None:
    token, behind = create_token(cluster, "ci", "--role", "viewer"), cluster.followers()[0]
    others = [host for host in cluster.hosts if host is not behind]
    cluster.sleep(1)
    behind.cut_power()
    cluster.fairway("auth", "revoke", "ci")
    cluster.sleep(1)
    for host in others:
        host.cut_power()
    behind.power_on()
    cluster.sleep(3)
    cluster.fairway("recover", "--yes", host=behind)
    cluster.wait_leader()
    assert not revocations(cluster)
    cluster.make_whole()
    cluster.poll(lambda: len(revocations(cluster)), "the revocation is back", 3, every_s=0.1)
    with with_token(token):
        assert "was revoked" in cluster.fairway("ls", ok=False).stderr
