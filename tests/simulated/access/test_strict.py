"""What a new cluster encrypts and leaves open, and how a running one becomes strict."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from daemon.node.identity.authority import cluster_of
from daemon.node.identity.certificates import serves_api
from proto import objects_pb2 as objects
from proto.accounts_pb2 import Account
from tests.simulated.access.accounts import add_tenant
from tests.simulated.access.host_networks import encrypts, host_in
from tests.simulated.judge.record import Rule
from tests.simulated.rotation.rotating import identity_of
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.host import Host
from tests.simulated.world.regions import World

APP = "name: %s\nservices:\n  web: {image: 'static-web:1', cap_add: [NET_ADMIN]}\n"


def join(cluster: Cluster, host: Host, ok: bool = True) -> str:
    token = cluster.fairway("token", "create", "--role", "worker", "-q").stdout.strip()
    return cluster.fairway("join", cluster.wait_leader().address, "--token", token, host=host, ok=ok).stderr


@pytest.mark.parametrize(
    ("network", "options", "encrypted", "said"),
    [
        ("203.0.113.0", ["--strict"], True, "is encrypted with WireGuard"),
        ("10.1.0.0", ["--strict"], False, "not encrypted while all have private addresses"),
        ("203.0.113.0", ["--strict", "--encryption", "none"], False, "is not encrypted."),
        ("203.0.113.0", [], False, "warning: this host has a public address"),
    ],
)
def test_init_says_what_it_chose(
    make_cluster: Callable[..., Cluster], network: str, options: list[str], encrypted: bool, said: str
) -> None:
    cluster = make_cluster(hosts=0)
    done = cluster.fairway("init", "--no-context", *options, host=host_in(cluster, network))
    assert said in done.stdout + done.stderr
    assert ("warning" in done.stderr) == (not options)
    assert encrypts(cluster) == bool(cluster_of(cluster.store).encryption.sending) == encrypted


def test_a_strict_cluster_encrypts_once_a_public_host_joins(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=0)
    cluster.fairway("init", "--no-context", "--strict", host=host_in(cluster, "10.1.0.0"))
    assert "turns on encryption" in join(cluster, host_in(cluster, "203.0.113.0"))
    cluster.wait(lambda: cluster_of(cluster.store).encryption.sending, "hosts encrypt")
    assert "security" not in cluster.fairway("doctor", ok=False).stdout


@pytest.mark.parametrize(("options", "worker_has_it"), [(["--strict"], False), ([], True)])
def test_only_voters_of_a_strict_cluster_get_the_name_of_the_api(
    make_cluster: Callable[..., Cluster], options: list[str], worker_has_it: bool
) -> None:
    cluster = make_cluster(hosts=0)
    cluster.fairway("init", "--no-context", *options, host=host_in(cluster, "10.1.0.0"))
    join(cluster, host_in(cluster, "10.1.0.0"))
    assert [serves_api(identity_of(host).certificate) for host in cluster.hosts] == [True, worker_has_it]


def test_an_admin_decides_where_hosts_talk_already(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=0)
    cluster.fairway("init", "--no-context", "--strict", host=host_in(cluster, "10.1.0.0"))
    join(cluster, host_in(cluster, "10.1.0.0"))
    public = host_in(cluster, "203.0.113.0")
    assert "fairway network encryption set wireguard" in join(cluster, public, ok=False) and not encrypts(cluster)
    cluster.fairway("net", "encryption", "set", "none", host=cluster.wait_leader())
    assert "traffic is not encrypted" in join(cluster, public)


def test_no_public_host_joins_while_encryption_cannot_start(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=0)
    cluster.fairway("init", "--no-context", "--strict", host=host_in(cluster, "10.1.0.0"))
    join(cluster, lacking := host_in(cluster, "10.1.0.0"))
    lacking.kernel.wireguard_problem = "this kernel has no WireGuard"
    cluster.fairway("net", "encryption", "set", "wireguard", "--timeout", "10s", ok=False)
    assert "wanted but not yet on" in join(cluster, host_in(cluster, "203.0.113.0"), ok=False)


def test_a_public_host_needs_no_choice_while_it_is_alone_in_its_site(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=0)
    first = host_in(cluster, "10.1.0.0")
    cluster.fairway(
        "init", "--no-context", "--strict", "--public-address", "198.51.100.1", "--label", "zone=office", host=first
    )
    steps = (("office", "10.1.0.0", 0), ("rented", "203.0.113.0", 4), ("rented", "10.2.0.0", 1))
    for zone, network, code in steps:  # the second is admitted, but no machine has the office's public address
        token = ("token", "create", "--role", "worker", "--label", f"zone={zone}", "-q")
        text = cluster.fairway(*token, host=first).stdout.strip()
        done = cluster.fairway("join", first.address, "--token", text, host=host_in(cluster, network), ok=False)
        assert done.returncode == code
        assert ("network encryption set wireguard" in done.stderr) == (code == 1)
    cluster.judge.waive(Rule.CONVERGENCE)  # the second host never reaches the leader


def test_another_cluster_warns_and_the_doctor_says_what_is_open(single: Cluster) -> None:
    assert "traffic is not encrypted" in join(single, host_in(single, "203.0.113.0"))
    single.wait_steady()
    said = single.fairway("doctor", ok=False).stdout
    assert "leaves host-2 at a public address" in said and "fairway strict --dry-run" in said
    assert not encrypts(single)


@pytest.mark.usefixtures("receivers")
def test_a_running_cluster_becomes_strict_and_its_services_go_on(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=1, workers=1)
    cluster.load_image()
    cluster.deploy(APP % "vpn")
    add_tenant(cluster, "red")
    cluster.fairway("webhook", "create", "local", "--url", "http://127.0.0.1:9/", "--event", "certificate")
    once = cluster.json("token", "create", "--role", "worker", "--uses", "1")["token"]["meta"]["id"]

    listed = cluster.fairway("strict", "--dry-run").stdout
    for words in ("join token", "tasks of red", "webhook local", "vpn/web is allowed capability NET_ADMIN", "host-2"):
        assert words in listed
    assert not cluster_of(cluster.store).strict

    assert cluster.fairway("strict").stdout == listed.replace("Nothing was changed.", "The cluster is strict now.")
    assert [each.meta.id for each in cluster.store.table(objects.JoinToken) if not each.revoked] == [once]
    assert cluster.store.get(objects.JoinToken, once).strict
    cluster.fairway("restart", "vpn/web")
    cluster.wait_serving("vpn/web", 1)
    cluster.deploy(APP % "vpn")
    assert "fairway allow capability NET_ADMIN" in cluster.deploy(APP % "other", ok=False).stderr
    assert cluster.json("token", "create", "--role", "worker")["token"]["uses_max"] == 1
    assert "not strict" not in cluster.fairway("doctor", ok=False).stdout
    again = cluster.fairway("strict").stdout
    assert "strict already" in again and "can pose as the API" in again


def test_a_rollback_to_what_is_no_longer_allowed_names_the_permission(single: Cluster) -> None:
    single.load_image()
    single.deploy(APP % "vpn")
    single.deploy((APP % "vpn").replace("NET_ADMIN", ""))
    single.fairway("strict")
    for command in (("rollback", "vpn"), ("service", "rollback", "vpn/web")):
        advice = single.fairway(*command, ok=False).stderr.splitlines()[-1]
        assert "fairway allow capability NET_ADMIN" in advice
    single.fairway(*advice.split()[1:])
    single.fairway("rollback", "vpn")


def test_a_log_receiver_with_a_name_is_kept(single: Cluster) -> None:
    single.load_image()
    logging = "logging: {driver: syslog, options: {syslog-address: 'tcp://logs.example.test:514'}}"
    single.deploy((APP % "shop").replace("cap_add: [NET_ADMIN]", logging), "--detach")
    assert "tcp://logs.example.test:514, which it uses" in single.fairway("strict").stdout


def test_a_strict_cluster_shows_a_peer_region_nothing_by_default(make_world: Callable[..., World]) -> None:
    world = make_world(eu=1, us=1)
    world["us"].fairway("strict")
    invited = world["eu"].fairway("region", "invite", "-q")
    assert "read the apps and logs of all tenants" in invited.stderr
    joined = world["us"].fairway("region", "join", invited.stdout.strip())
    assert "without a role" in joined.stdout and "may do nothing" in joined.stderr
    grants = {
        name: [len(each.grants) for each in world[name].store.table(Account) if each.kind == Account.KIND_REGION]
        for name in ("eu", "us")
    }
    assert grants == {"eu": [1], "us": [0]}
    assert "region/us is a viewer" in world["eu"].fairway("strict", "--dry-run").stdout
