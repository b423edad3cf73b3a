"""The floating addresses and DNS names of a cluster."""

from __future__ import annotations

from collections.abc import Callable
from itertools import pairwise

import pytest

from proto.alerts_pb2 import Alert
from tests.simulated.access.accounts import add_account, add_tenant, grant
from tests.simulated.addresses import CREATE, HOOK, IP, NAME, holders, wait_records
from tests.simulated.site import APP
from tests.simulated.world.cluster import Cluster


def firing(cluster: Cluster) -> list[Alert]:
    alerts = cluster.store.table(Alert)
    return [each for each in alerts if each.meta.name == "address-failing" and each.state == Alert.STATE_FIRING]


def test_a_floating_address_stays_on_a_voter_and_the_provider_follows(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=3, workers=1)
    provider = cluster.links.provider
    cluster.fairway("raft", "transfer", "host-1", ok=False)
    cluster.fairway("node", "label", "host-2", "ingress=false")
    cluster.fairway(*CREATE, "--ip", IP, *HOOK)
    cluster.wait(lambda: provider.records == {IP: ["host-1"]} and holders(cluster), "it is assigned")
    assert provider.runs[0].variables == {"FAIRWAY_HOST_ADDRESS": cluster["host-1"].address}

    cluster["host-1"].cut_power()
    moved = lambda: provider.records == {IP: ["host-3"]} and holders(cluster) == [cluster["host-3"]]  # noqa: E731
    assert cluster.wait(moved, "it has moved") < 10
    cluster["host-1"].power_on()
    cluster.wait_steady()
    assert moved()

    for name in ("host-1", "host-3"):
        cluster.fairway("node", "drain", name)
    cluster.wait(lambda: provider.records == {IP: ["host-4"]}, "a worker serves the routes")
    cluster.wait_steady()
    leader = cluster.wait_leader()  # a follower gets the status some milliseconds after the hook has run
    assert f"{IP} does not serve the API" in cluster.fairway("doctor", host=leader, ok=False).stdout
    cluster.fairway("net", "address", "rm", "front")
    cluster.wait(lambda: not holders(cluster), "it is gone")


@pytest.mark.release
def test_a_floating_address_stays_without_a_leader(cluster: Cluster) -> None:
    cluster.fairway(*CREATE, "--ip", IP, "--constraint", "node.hostname == host-2")
    cluster.wait(lambda: holders(cluster) == [cluster["host-2"]], "it is held")
    cluster.poll(lambda: "host-2" in cluster.fairway("net", "address", "ls").stdout, "it is listed")
    for name in ("host-1", "host-3"):
        cluster[name].freeze_daemon()
    cluster.sleep(10)
    assert (cluster.leader(), holders(cluster), cluster.links.provider.runs) == (None, [cluster["host-2"]], [])


def test_a_name_follows_its_hosts_and_keeps_a_flapping_one_out(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=1, workers=2)
    voter, steady, flapping = cluster.hosts
    cluster.fairway(*CREATE, "--dns", "App.Example.test.", *HOOK)
    wait_records(cluster, cluster.hosts)
    for hold_s in (30, 60):
        flapping.cut_power()
        assert wait_records(cluster, [voter, steady]) < 6
        flapping.power_on()
        assert hold_s <= wait_records(cluster, cluster.hosts, 100) < hold_s + 10

    steady.kill_daemon()  # its proxy goes on
    cluster.sleep(6)
    assert wait_records(cluster, cluster.hosts) == 0
    cluster.make_whole()
    cluster.wait_steady()

    cluster.fairway("node", "label", steady.name, "ingress-address=2001:DB8::2,203.0.113.2")
    cluster.fairway("node", "label", voter.name, "ingress=false")
    cluster.fairway("node", "drain", flapping.name)
    last = ["203.0.113.2", "2001:db8::2"]
    cluster.wait(lambda: cluster.links.provider.records[NAME] == last, "one host is left")
    steady.cut_power()
    cluster.sleep(10)
    assert cluster.links.provider.records[NAME] == last
    assert "no host of this cluster can serve app.example.test" in cluster.fairway("doctor", ok=False).stdout


def test_a_context_finds_a_voter_among_the_records_of_a_name(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=1, workers=2)
    voter, worker, lost = cluster.hosts
    cluster.links.provider.records[NAME] = [lost.address, worker.address, voter.address]
    lost.cut_power()
    cluster.fairway("context", "create", "prod", "--address", "app.example.test:7443")
    cluster.fairway("context", "update", "prod", "--remove-address", f"{voter.address}:7443")
    assert len(cluster.json("node", "ls", "--context", "prod")) == 3


def test_a_failing_hook_backs_off_and_is_reported_without_its_credentials(single: Cluster) -> None:
    provider = single.links.provider
    provider.failing = {"set"}
    variables = '\ufeff# of the zone\r\nexport TOKEN="hunter2"\r\n'
    said = single.fairway(*CREATE, "--dns", NAME, *HOOK, "--ttl", "2m", "--env", "-", "-o", "json", stdin=variables)
    single.wait(lambda: firing(single), "the alert fires", 120)
    assert provider.runs[0].variables == {"TOKEN": "hunter2", "FAIRWAY_TTL": "120"}
    assert [int(b.at_s - a.at_s) for a, b in pairwise(provider.runs)][:5] == [2, 4, 8, 16, 32]
    shown = [said.stdout, *single.story()]
    for command in (("doctor",), ("net", "address", "ls"), ("alert", "ls"), ("inspect", "address", "front")):
        shown.append(single.fairway(*command, ok=False).stdout)
        assert "`set` returned exit status 1" in shown[-1]
    assert "hunter2" not in "".join(shown) + single.fairway("audit", "-o", "json").stdout
    assert not any(b"hunter2" in path.read_bytes() for path in single.folder.rglob("*") if path.is_file())

    provider.failing = set()
    single.wait(lambda: not firing(single), "the alert ends", 200)
    single.sleep(30)
    provider.records[NAME], runs, revision = ["192.0.2.1"], len(provider.runs), single.store.revision
    wait_records(single, single.hosts, 301)
    assert len(provider.runs) == runs + 1
    assert single.store.revision <= revision + 1  # the alert's end


def test_only_admins_choose_hooks_and_no_address_has_two_owners(single: Cluster) -> None:
    add_tenant(single, "red", addresses=["198.18.8.0/24"])
    for name, given in (("anna", grant("admin", "red")), ("olaf", grant("deployer"))):
        said = add_account(single, name, given).fairway(*CREATE, "--ip", IP, *HOOK, ok=False).stderr
        assert "lacks the right" in said
    single.load_image()
    single.fairway("allow", "address", "198.18.0.0/16", "--tenant", "default")
    floating = APP.format(round=1, replicas=1) + '    ports: ["8095:8000"]\n    x-fairway: {floating_addresses: [%s]}\n'
    single.deploy(floating % "198.18.7.7")
    single.fairway("net", "address", "create", "first", "--ip", IP)
    assert "is an address of the cluster" in single.deploy(floating % IP, ok=False).stderr
    for ip, refusal in (
        (IP, "belongs to the address first"),
        ("198.18.7.7", "is a floating address of site/web"),
        ("198.18.8.8", "is granted to tenant red"),
        (single.hosts[0].address, "cannot float"),
    ):
        assert refusal in single.fairway(*CREATE, "--ip", ip, ok=False).stderr
    assert single.links.provider.runs == []


@pytest.mark.release
@pytest.mark.parametrize("family", ["ipv4", "ipv6"])
def test_a_name_has_one_family_if_asked(single: Cluster, family: str) -> None:
    addresses = {"ipv4": "203.0.113.2", "ipv6": "2001:db8::2"}
    single.fairway("node", "label", "host-1", f"ingress-address={','.join(addresses.values())}")
    single.fairway(*CREATE, "--dns", NAME, *HOOK, "--family", family)
    single.wait(lambda: single.links.provider.records == {NAME: [addresses[family]]}, "it is published")
