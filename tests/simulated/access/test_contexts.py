"""Nobody is locked out: new admins, certificates that renew themselves, and contexts that follow the voters."""

from __future__ import annotations

import argparse
import json
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import grpc
import pytest

from cli.connection import connect
from connection import contexts
from daemon.access.client_renewal import DAY_MS, knows_key
from daemon.node.identity.authority import cluster_of, open_authority
from daemon.node.identity.certificates import load_certificate, validity_unix_ms
from proto.accounts_pb2 import Account
from proto.contexts_pb2 import RenewContextRequest
from proto.control_pb2 import CreateTokenRequest, GetClusterRequest
from proto.formats import keys
from proto.objects_pb2 import NODE_ROLE_WORKER
from proto.rules.levels import ACCESS_LEVEL
from tests.simulated.access.accounts import add_account, grant, pem_of, put, stored_contexts
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.host import Host

MakeCluster = Callable[..., Cluster]


def now_unix_ms(cluster: Cluster) -> int:
    return cluster.hosts[0].clock.unix_ns() // 1_000_000


def days_left(cluster: Cluster, name: str) -> int:
    ends_unix_ms = validity_unix_ms(load_certificate(pem_of(cluster, name)["certificate"]))[1]
    return round((ends_unix_ms - now_unix_ms(cluster)) / DAY_MS)


def address(host: Host) -> str:
    return f"{host.address}:{host.config.api.port}"


def account(cluster: Cluster, name: str) -> Account | None:
    return cluster.store.table(Account).unique("name", name)


def revoke(cluster: Cluster, name: str) -> None:
    cluster.fairway("auth", "revoke", name)


def old_context(cluster: Cluster, name: str, days: int, account_id: str = "") -> None:
    """Knows the first host only, and has `days` of its year left. It is that of operator/admin, or of an account."""
    identity, key = cluster.wait_leader().daemon.parts.identity, keys.new_private_key()
    authority = open_authority(cluster_of(cluster.store), identity.cluster_key)
    sign = authority.sign_account if account_id else authority.sign_operator
    signed_unix_ms = now_unix_ms(cluster) - (365 - days) * DAY_MS
    certificate = sign(key.public_key(), identity.cluster_id, account_id or "admin", signed_unix_ms, 365)
    pem = {"certificate": certificate, "key": keys.private_key_pem(key), "ca": identity.ca_pem}
    contexts.add(stored_contexts(cluster), name, [address(cluster.hosts[0])], pem, identity.cluster_id)


def works(cluster: Cluster, name: str, host: Host | None = None) -> bool:
    return cluster.fairway("ls", "--context", name, host=host, ok=False).returncode == 0


def test_root_creates_admins_that_are_revoked_one_by_one(single: Cluster) -> None:
    old_context(single, "first", 365)
    assert works(single, "first")
    revoke(single, "admin")
    (stored_contexts(single).folder / "first/key.pem").unlink()  # the current context is broken, too
    one = single.json("context", "create", "one", "--label", "Anna's laptop")["admin"]
    exported = single.fairway("context", "create", "two", "--export").stdout
    assert "two" not in stored_contexts(single).known
    single.fairway("context", "import", "-", stdin="\ufeff" + exported.replace("\n", "\r\n"))
    assert one.startswith("admin-anna-s-laptop-") and account(single, one).issued_on == "host-1"
    assert one in single.fairway("auth", "ls").stdout
    assert works(single, "one") and works(single, "two")
    revoke(single, one)
    assert "revoked" in single.fairway("ls", "--context", "one", ok=False).stderr
    assert works(single, "two")


def test_a_damaged_file_of_contexts_does_not_keep_root_out(single: Cluster) -> None:
    single.fairway("context", "create")
    path = stored_contexts(single).folder / "contexts.json"
    path.write_text("{")
    assert "was moved to" in single.fairway("context", "create").stderr
    assert works(single, "simulated")
    assert [each.read_text() for each in path.parent.glob("contexts.json.damaged-*")] == ["{"]


def test_an_admin_is_created_without_a_majority_and_recorded_afterwards(cluster: Cluster) -> None:
    for host in cluster.hosts:
        host.cut_power()
    alone = cluster.hosts[1]
    alone.power_on()
    cluster.sleep(5)
    done = cluster.fairway("context", "create", "rescue", "-o", "json", host=alone)
    assert "no leader" in done.stderr
    assert "1 of 3 voters" in cluster.fairway("raft", "status", "--context", "rescue", host=alone, ok=False).stdout
    alone.cut_power()
    cluster.make_whole()
    cluster.wait_stored(lambda: account(cluster, json.loads(done.stdout)["admin"]), "the admin is recorded", 30)
    assert json.loads(done.stdout)["admin"] in cluster.fairway("audit").stdout


def test_an_admin_is_created_beside_older_builds_and_never_on_a_worker(single: Cluster) -> None:
    worker = single.add_host(worker=True)
    assert "run the command on a voter" in single.fairway("context", "create", host=worker, ok=False).stderr
    with pytest.MonkeyPatch.context() as older:
        for module in ("daemon.server.api.admin_contexts", "daemon.access.client_renewal"):
            older.setattr(f"{module}.feature_level_of", lambda _store: ACCESS_LEVEL - 1)
        done = single.fairway("context", "create", "mixed", "-o", "json")
        old_context(single, "old", 10)
        assert "older build" in done.stderr and works(single, "mixed") and works(single, "old")
        assert days_left(single, "old") == 365 and not list(single.store.table(Account))
    single.wait_stored(lambda: account(single, json.loads(done.stdout)["admin"]), "the admin is recorded", 30)


def test_a_restore_gives_a_working_context_though_admin_was_revoked(
    single: Cluster, tmp_path: Path, passphrase: str
) -> None:
    backup = (str(tmp_path / "backup"), "--passphrase-file", passphrase)
    old_context(single, "simulated", 365)
    assert works(single, "simulated")
    revoke(single, "admin")
    single.fairway("backup", "create", *backup)
    single.hosts[0].cut_power()
    fresh = single.new_host()
    single.sleep(1)
    single.fairway("restore", *backup, "--yes", "--address", fresh.address, host=fresh)
    single.wait_leader()
    assert works(single, "simulated", fresh)


def test_certificates_are_renewed_in_use_with_a_new_key(single: Cluster) -> None:
    anna = add_account(single, "anna", grant("viewer", "default"))
    guest = add_account(single, "guest", grant("viewer"), expires_unix_ms=now_unix_ms(single) + 20 * DAY_MS)
    for name, account_id, days, expected in (
        ("admin", "", 1, 365),
        ("anna", anna.account_id, 300, 365),
        ("guest", guest.account_id, 5, 20),
    ):
        old_context(single, name, days, account_id)
        before = pem_of(single, name)
        assert single.fairway("ls", "--context", name).stderr.count("warning") == 0
        renewed = pem_of(single, name)
        assert days_left(single, name) == expected and renewed["key"] != before["key"]
        assert knows_key(account(single, name), keys.load_private_key(renewed["key"]).public_key())
        assert works(single, name) and pem_of(single, name) == renewed
    assert list(account(single, "anna").grants) == [grant("viewer", "default")]


@pytest.mark.parametrize(
    ("fields", "refusal"),
    [
        ({"kind": Account.KIND_TOKEN}, "short-lived"),
        ({"kind": Account.KIND_LOGIN}, "short-lived"),
        ({"revoked_unix_ms": 1}, "revoked"),
    ],
)
def test_tokens_logins_and_revoked_users_get_no_renewal(single: Cluster, fields: dict[str, Any], refusal: str) -> None:
    holder = add_account(single, "anna", grant("viewer"))
    changed = Account()
    changed.CopyFrom(account(single, "anna"))
    changed.MergeFrom(Account(**fields))
    put(single, changed)
    old_context(single, "anna", 1, holder.account_id)
    works(single, "anna")
    assert days_left(single, "anna") == 1
    request = RenewContextRequest(request_pem=keys.certificate_request_pem(keys.new_private_key()))
    with pytest.raises(grpc.RpcError, match=refusal):
        single.call(holder.control().RenewContext, request)


def test_a_context_that_ends_soon_is_named_and_an_expired_one_says_the_way_back(single: Cluster) -> None:
    old_context(single, "soon", 10)
    assert "context soon expires on" in single.fairway("context", "ls").stderr
    assert single.json("context", "ls")[0]["expires_unix_ms"] // DAY_MS == now_unix_ms(single) // DAY_MS + 10
    assert "context soon expires on" in single.fairway("doctor", ok=False).stdout
    assert "expires" not in single.fairway("doctor", "--context", "soon", ok=False).stdout  # which has renewed it
    old_context(single, "late", -1)
    failed = single.fairway("ls", "--context", "late", ok=False)
    assert failed.returncode == 3 and "expired on" in failed.stderr and "fairway context add-admin" in failed.stderr
    single.fairway("context", "create", "late")
    assert works(single, "late")


def test_a_certificate_from_a_clock_that_is_ahead_is_not_stored(single: Cluster) -> None:
    single.fairway("context", "create", "prod")
    client, before = single.new_host(), pem_of(single, "prod")
    single.hosts[0].jump_clock(40 * DAY_MS / 1000)
    assert works(single, "prod", client) and pem_of(single, "prod") == before


def test_a_read_only_folder_is_left_alone(single: Cluster) -> None:
    old_context(single, "fixed", 10)
    folder = stored_contexts(single).folder
    before = {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}
    for each in (folder / "fixed", folder):
        each.chmod(0o500)
    assert "was not renewed" in single.fairway("ls", "--context", "fixed").stderr
    assert {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()} == before


def test_concurrent_commands_leave_one_matching_pair(single: Cluster) -> None:
    old_context(single, "shared", 10)
    commands = [single.start("ls", "--context", "shared") for _ in range(4)]
    assert [each.result().returncode for each in commands] == [0] * 4
    assert days_left(single, "shared") == 365 and works(single, "shared")


def test_a_changed_bundle_of_cas_is_stored(single: Cluster) -> None:
    single.fairway("context", "create", "prod")
    path = stored_contexts(single).folder / "prod/ca.pem"
    bundle = path.read_bytes()
    path.write_bytes(bundle * 2)
    assert works(single, "prod") and path.read_bytes() == bundle


def test_a_context_follows_the_voters_and_keeps_the_addresses_of_its_user(cluster: Cluster) -> None:
    first, second, third = cluster.hosts
    old_context(cluster, "prod", 365)
    exported = json.loads(cluster.fairway("context", "export", "prod").stdout)
    assert exported["addresses"] == [address(each) for each in cluster.hosts]
    balancer = f"{second.address}:9443"
    cluster.fairway("context", "update", "prod", "--add-address", balancer)
    fourth = cluster.add_host()
    cluster.add_host(worker=True)
    first.cut_power()
    cluster.wait(lambda: cluster.leader() in (second, third, fourth), "another host leads")
    cluster.fairway("node", "rm", first.name, "--force", "--context", "prod", host=second)
    cluster.poll(lambda: works(cluster, "prod", second) and cluster.node(first) is None, "host-1 is removed")
    assert works(cluster, "prod", second)
    assert stored_contexts(cluster).find("prod").addresses == [
        address(second),
        balancer,
        address(third),
        address(fourth),
    ]


@pytest.mark.parametrize("fault", ["power", "frozen", "cut off"])
def test_a_change_goes_to_a_voter_that_can_make_it(cluster: Cluster, fault: str) -> None:
    broken, other = cluster.followers()
    client = cluster.new_host()
    cluster.fairway("context", "create", "prod")
    cluster.fairway("context", "update", "prod", "--add-address", address(broken))
    {
        "power": broken.cut_power,
        "frozen": broken.freeze_daemon,
        "cut off": lambda: cluster.links.partition([broken], [other, cluster.leader()]),
    }[fault]()
    cluster.sleep(5)
    cluster.fairway("token", "create", "--role", "worker", "--context", "prod", host=client)
    began_s = cluster.simulation.now_s
    assert works(cluster, "prod", client) and cluster.simulation.now_s - began_s < 0.1


def test_a_change_avoids_a_voter_that_failed_during_the_command(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def read_pause_and_write(options: argparse.Namespace) -> int:
        connected = connect(options)
        connected.read("read").GetCluster(GetClusterRequest())
        cluster.simulation.later(1, broken.cut_power)
        time.sleep(10)
        connected.ask("write").CreateToken(CreateTokenRequest(name="late", role=NODE_ROLE_WORKER))
        return 0

    broken = cluster.followers()[0]
    cluster.fairway("context", "create", "prod")
    cluster.fairway("context", "update", "prod", "--add-address", address(broken))
    monkeypatch.setattr("cli.commands.tokens.create", read_pause_and_write)
    cluster.fairway("token", "create", "--role", "worker", "--context", "prod", host=cluster.leader())
