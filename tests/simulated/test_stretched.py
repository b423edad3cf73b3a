"""Clusters whose sites are behind routers and all use the same private addresses."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import replace

import pytest
from ruamel.yaml import YAML

from daemon.node.config.file import load
from proto import objects_pb2 as objects
from proto.rules.paths import is_stretched
from tests.simulated.site import APP, WEB, running
from tests.simulated.stretched import HOME, NAT, form, join, new_host, place_options, relay_of
from tests.simulated.volumes import replicated
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.host import Host
from tests.simulated.world.kernel.traffic import Load

CLOUDS = [("a", NAT), ("b", NAT), ("c", NAT)]
HOMES = [("home", HOME), ("office", HOME)]


@pytest.fixture
def empty(make_cluster: Callable[..., Cluster]) -> Cluster:
    return make_cluster(hosts=0)


def serve_everywhere(cluster: Cluster) -> Load:
    cluster.load_image()
    cluster.deploy(APP.format(round=1, replicas=len(cluster.hosts)))
    return Load(cluster, WEB)


def test_the_relay_is_replaced_when_it_fails_and_leads_too(empty: Cluster) -> None:
    first, *others = form(empty, CLOUDS, HOMES)
    load = serve_everywhere(empty)
    assert not load.failures and relay_of(empty) is first and len({host.address for host in empty.hosts}) == 1
    at_home = {each.id for host in others[2:] for each in host.containerd.running()}
    load.deregister(first)
    first.cut_power()
    assert empty.wait(lambda: relay_of(empty) is not first, "another host relays") < 10
    assert empty.wait(lambda: not load.failing, "all tasks reach each other") < 5
    empty.make_whole()
    assert relay_of(empty) is not first and at_home <= running(empty)


def test_a_home_has_time_to_open_its_tunnel_after_the_only_voter_has_booted(empty: Cluster) -> None:
    voter, home = form(empty, CLOUDS[:1], HOMES[:1])
    voter.cut_power()
    empty.links.partition([home])  # as while WireGuard keeps the session that the voter has lost
    voter.power_on()
    empty.sleep(20)
    assert empty.node(home).state == objects.NODE_STATE_READY
    empty.wait(lambda: empty.node(home).state == objects.NODE_STATE_DOWN, "the time is over", 15)
    empty.make_whole()


@pytest.mark.release
def test_a_home_finds_the_next_relay_to_voters_without_a_public_address(empty: Cluster) -> None:
    _, relay, spare, _ = form(empty, [("home", HOME)], [("a", NAT), ("b", NAT), ("office", HOME)])
    relay.cut_power()
    empty.wait(lambda: relay_of(empty) is spare, "the other public host relays")
    assert empty.wait_steady() < 10


@pytest.mark.release
def test_a_volume_of_one_home_fails_over_to_its_copy_in_another(empty: Cluster) -> None:
    _, home, office = form(empty, CLOUDS[:1], HOMES)
    data = replicated(empty, home)
    assert data.copies == [office]
    home.cut_power()
    data.wait_write(office)


@pytest.mark.release
def test_a_host_finds_voters_that_it_has_never_heard_of(empty: Cluster) -> None:
    _, home = form(empty, CLOUDS[:1], HOMES[:1])
    home.cut_power()
    for place in CLOUDS[1:]:
        join(empty, new_host(empty, *place), "voter")
    empty.wait_steady()
    empty.fairway("raft", "transfer", "host-3")
    home.power_on()
    assert empty.wait_steady() < 15


def test_a_leaving_host_stops_probing_before_its_tunnel_goes(empty: Cluster) -> None:
    """Without the tunnel's routes, packets for other sites would go to the default gateway in the clear."""
    _, home = form(empty, CLOUDS[:1], HOMES[:1])
    seen = []
    empty.links.on_change.append(lambda: seen.append((home.kernel.site_device, home.wires.responder)))
    empty.fairway("leave", "--force", host=home)
    assert [probes for tunnel, probes in seen if tunnel is None] == [None]


def test_removed_hosts_learn_so_although_no_tunnel_takes_them(empty: Cluster) -> None:
    _, home, office = form(empty, CLOUDS[:1], HOMES)
    empty.fairway("leave", "--force", host=office)
    assert office.kernel.site_device is None
    empty.links.partition([home])
    empty.fairway("node", "rm", "--force", home.name)
    empty.sleep(10)
    assert not empty.hosts[0].kernel.site_device.peers
    empty.links.heal()
    empty.wait(lambda: home.daemon.parts is None and home.kernel.site_device is None, "it has left", 30)


@pytest.mark.release
def test_a_host_comes_back_once_its_wrong_zone_is_corrected(empty: Cluster) -> None:
    _, _, home = form(empty, CLOUDS[:1], [("home", HOME), ("home", HOME)])
    assert "use --force" in empty.fairway("node", "label", home.name, "zone=a", ok=False).stderr
    assert "cannot be in one zone" in empty.fairway("node", "label", "-f", "host-2", "zone=a", ok=False).stderr
    empty.fairway("node", "label", "--force", home.name, "zone=a")
    empty.wait(lambda: empty.node(home).state == objects.NODE_STATE_DOWN, "it is cut off")
    empty.fairway("node", "label", "--force", home.name, "zone=home")
    assert empty.wait_steady() < 25


def test_what_cannot_work_is_refused(empty: Cluster) -> None:
    (first,) = form(empty, CLOUDS[:1], [])
    host = new_host(empty, "home", HOME)
    own = place_options(host)
    for role, options, words in (
        ("voter", own, "voters in different zones each need a public address, and host-2 would have none"),
        ("worker", own[:2], "needs a zone, since the cluster has several sites"),
        ("worker", [*own, "--public-address", first.site.outside_address], "is the public address of host-1 already"),
        ("worker", [*own, "--public-address", "home.example"], "is not an IP address"),
        ("worker", [*own, "--public-address", "2001:db8::1"], "must be an IPv4 address"),
        ("worker", [*own, "--public-address", "198.18.3.7"], "which encryption between hosts uses"),
        ("worker", [*own, "--public-address", "198.19.0.7"], "which the tunnel between sites uses"),
    ):
        assert words in join(empty, host, role, *options, ok=False).stderr
    host.kernel.wireguard_problem = "this kernel has no WireGuard"
    assert "does not reach the leader" in join(empty, host, "worker", ok=False).stderr
    assert "reaches no other site: this kernel has no WireGuard" in empty.fairway("check", host=host, ok=False).stdout
    assert (
        "only host with a public address" in empty.fairway("node", "public-address", "host-1", "none", ok=False).stderr
    )
    host.kernel.wireguard_problem = ""
    other = new_host(empty, "b", NAT)
    join(empty, other, "worker", *place_options(other)[:-1], "auto")
    assert empty.node(other).public_address == other.site.outside_address
    empty.wait_steady()


def test_a_host_joins_through_an_idle_learner(empty: Cluster) -> None:
    _, learner = form(empty, CLOUDS[:2], [])
    host, token = new_host(empty, *HOMES[0]), empty.json("token", "create", "--role", "worker")["text"]
    empty.sleep(10)
    empty.fairway("join", learner.site.outside_address, "--token", token, *place_options(host), host=host)
    empty.wait_steady()


def test_a_join_waits_for_an_election(cluster: Cluster) -> None:
    leader, token = cluster.wait_leader(), cluster.json("token", "create", "--role", "worker")["text"]
    other, host = next(each for each in cluster.hosts if each is not leader), cluster.new_host()
    cluster.wait(lambda: host.wires.listeners, "its daemon listens")
    leader.cut_power()
    cluster.fairway("join", other.address, "--token", token, host=host)


@pytest.mark.release
@pytest.mark.parametrize(("role", "kind"), [("voter", NAT), ("worker", HOME)])
def test_a_host_behind_nat_joins_by_the_cloud_init_file(empty: Cluster, role: str, kind: str) -> None:
    form(empty, CLOUDS[:1], [])
    create = ("token", "create", "--role", role, "--cloud-init")
    assert "add --label zone=NAME" in empty.fairway(*create, ok=False).stderr
    settings, token = YAML(typ="safe").load(empty.fairway(*create, "--label", "zone=b").stdout)["write_files"]
    token_file, settings_file = empty.folder / "join-token", empty.folder / "settings"
    token_file.touch(0o600)
    token_file.write_text(token["content"])
    settings_file.write_text(settings["content"])
    config = load(settings_file)

    def configure(host: Host) -> None:
        own = replace(host.config.host, public_address=config.host.public_address)
        host.config = replace(host.config, host=own, join=replace(config.join, token_file=token_file))

    empty.on_host.append(configure)
    host = new_host(empty, "b", kind)
    empty.wait(lambda: (node := empty.node(host)) and node.state == objects.NODE_STATE_READY, "it is in", 30)
    assert empty.node(host).public_address == (host.site.outside_address if kind == NAT else "")


@pytest.mark.release
@pytest.mark.parametrize("of_cluster", [True, False])
def test_a_floating_address_stays_in_its_site(empty: Cluster, of_cluster: bool) -> None:
    ip, constraint = "192.168.1.50", "node.labels.zone != a"
    _, first, second, office = form(empty, CLOUDS[:1], [HOMES[0], *HOMES])
    if of_cluster:
        empty.fairway("net", "address", "create", "front", "--ip", ip, "--constraint", constraint)
    else:
        empty.load_image()
        service = {"image": "static-web:1", "ports": ["8080:8000"], "x-fairway": {"floating_addresses": [ip]}}
        service["deploy"] = {"placement": {"constraints": [constraint]}}
        empty.deploy(json.dumps({"name": "site", "services": {"web": service}}))

    def holders() -> list[Host]:
        return [host for host in empty.hosts if ip in host.kernel.floating]

    for host in (first, second):
        empty.wait(lambda host=host: holders() == [host], f"{host.name} holds it")
        host.cut_power()
    empty.sleep(20)
    assert ip not in office.kernel.floating
    first.power_on()
    empty.wait(lambda: holders() == [first], "it is back", 30)


def test_encryption_warns_of_hosts_in_its_range(single: Cluster) -> None:
    assert "within 198.18.0.0/16" in single.fairway("net", "encryption", "set", "wireguard").stderr


def test_zones_become_sites_only_once_every_voter_has_a_public_address(cluster: Cluster) -> None:
    for number, host in enumerate(cluster.hosts):
        cluster.fairway("node", "label", host.name, f"zone=z{number}")
        host.site.outside_address = f"203.0.113.{number + 1}"
    serve_everywhere(cluster)
    before = running(cluster)
    for host in cluster.hosts:
        cluster.sleep(1)
        assert not any(each.kernel.site_device for each in cluster.hosts)
        done = cluster.fairway("node", "public-address", host.name, host.site.outside_address)
        assert ("until every voter" in done.stderr) == (host is not cluster.hosts[-1])
    cluster.sleep(10)
    assert all(len(each.kernel.site_device.peers) == 2 for each in cluster.hosts)
    assert cluster.is_steady() and running(cluster) == before and not Load(cluster, WEB).failing


def test_one_zone_is_no_site_any_more_without_a_public_address(single: Cluster) -> None:
    (host,) = single.hosts
    single.fairway("node", "public-address", host.name, "203.0.113.1:51900")
    single.wait(lambda: host.kernel.site_device, "it has the tunnel")
    assert "203.0.113.1:51900" in single.fairway("node", "show", host.name).stdout
    single.fairway("node", "public-address", host.name, "none")
    single.wait(lambda: not host.kernel.site_device, "the tunnel is gone")
    assert not any(map(is_stretched, single.store.table(objects.Cluster)))


@pytest.mark.release
def test_voters_behind_one_router_need_one_forwarded_port_at_most(empty: Cluster) -> None:
    hosts = form(empty, [("home", NAT), ("home", HOME), ("home", HOME)], [("a", NAT), ("office", HOME)])
    empty.fairway("raft", "transfer", "host-2")
    empty.wait_steady()
    assert not serve_everywhere(empty).failures and relay_of(empty) is hosts[0]


@pytest.mark.release
def test_a_relay_that_only_the_leader_reaches_is_replaced(empty: Cluster) -> None:
    first, closed, *_ = form(empty, CLOUDS[:1], [CLOUDS[1], *HOMES])
    empty.fairway("node", "label", closed.name, "relay=true")
    empty.wait(lambda: relay_of(empty) is closed, "the preferred host relays")
    closed.site.inbound = False  # as by a security group
    assert empty.wait(lambda: relay_of(empty) is first, "the other one relays") < 30
    empty.sleep(30)
    assert relay_of(empty) is first and "UDP port 51873" in empty.fairway("doctor", ok=False).stdout


@pytest.mark.release
def test_a_stretched_cluster_is_restored_at_another_public_address(empty: Cluster, passphrase: str) -> None:
    first, home = form(empty, CLOUDS[:1], HOMES[:1])
    backup = str(empty.folder / "backup")
    empty.fairway("backup", "create", backup, "--passphrase-file", passphrase)
    first.cut_power()
    new = new_host(empty, "b", NAT)
    restore = ("restore", backup, "--passphrase-file", passphrase, "--no-context", "--yes")
    assert "needs a zone" in empty.fairway(*restore, host=new, ok=False).stderr
    empty.fairway(*restore, *place_options(new), host=new)
    assert empty.node(home) is not None, "it has the same private address, in another zone"
    empty.wait(lambda: not home.daemon.parts.link.connection.connected, "its session ends")
    join(empty, home, "worker")
    empty.wait(lambda: home.daemon.parts.link.connection.connected and relay_of(empty) is new, "it is back", 15)


def test_a_new_daemon_keeps_the_peers_that_dialled_in(empty: Cluster) -> None:
    first, *_ = form(empty, CLOUDS[:1], HOMES)
    empty.sleep(5)
    counts = set()
    empty.links.on_change.append(lambda: counts.add(len(first.kernel.site_device.peers)))
    first.kill_daemon()
    first.start_daemon()
    empty.wait_steady()
    assert counts <= {2}
