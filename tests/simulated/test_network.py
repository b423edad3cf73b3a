"""Floating addresses and encryption of the overlay."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from daemon.node.config.sections import TimingConfig
from tests.simulated.site import APP, WEB, deploy_site
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.host import Host
from tests.simulated.world.kernel.traffic import Load

FLOATING = "198.18.9.9"


def holders(cluster: Cluster) -> list[Host]:
    return [host for host in cluster.hosts if FLOATING in host.kernel.floating]


@pytest.fixture
def holder(cluster: Cluster) -> Host:
    cluster.load_image()
    published = f'    ports: ["8095:8000"]\n    x-fairway: {{floating_addresses: [{FLOATING}]}}\n'
    cluster.deploy(APP.format(round=1, replicas=3) + published)
    cluster.wait(lambda: holders(cluster), "a host holds the address")
    return holders(cluster)[0]


@pytest.mark.parametrize("leads", [True, False], ids=["leader", "follower"])
def test_a_host_that_is_cut_off_drops_its_floating_address_before_another_takes_it(
    cluster: Cluster, holder: Host, leads: bool
) -> None:
    cluster.fairway("raft", "transfer", next(host.name for host in cluster.hosts if (host is holder) == leads))
    cluster.sleep(2)
    assert holders(cluster) == [holder]
    cluster.links.partition([holder])
    dropped_s = cluster.wait(lambda: holder not in holders(cluster), "it drops the address")
    assert dropped_s <= TimingConfig().host_down_ms / 1000 and not holders(cluster)
    assert dropped_s + cluster.wait(lambda: holders(cluster), "another host takes it") < 8


def test_a_floating_address_moves_within_eight_seconds_of_a_power_cut(cluster: Cluster, holder: Host) -> None:
    holder.cut_power()
    assert cluster.wait(lambda: holders(cluster), "another host takes it") < 8


def test_a_floating_address_stays_without_a_leader(cluster: Cluster, holder: Host) -> None:
    changes = []
    holder.kernel.observers.append(lambda event, subject: event == "floating" and changes.append(subject))
    for host in cluster.hosts:
        if host is not holder:
            host.freeze_daemon()
    cluster.sleep(10)
    assert cluster.leader() is None
    assert (holders(cluster), changes) == ([holder], [])


def test_encryption_waits_for_a_host_without_wireguard_and_fails_no_request(cluster: Cluster) -> None:
    deploy_site(cluster)
    load, lacking = Load(cluster, WEB), cluster["host-2"].kernel

    def sending() -> set[int]:
        return {host.kernel.applied.config.encryption.sending for host in cluster.hosts}

    lacking.wireguard_problem = "no WireGuard module"
    said = cluster.fairway("net", "encryption", "set", "wireguard", "--timeout", "5s", ok=False)
    assert "host-2 cannot: no WireGuard module" in said.stderr
    assert sending() == {0}
    lacking.wireguard_problem = ""
    cluster.fairway("net", "encryption", "set", "wireguard")
    (first,) = sending()
    cluster.fairway("net", "encryption", "rotate")
    assert first and sending() == {first + 1}
    assert load.failures == []


@pytest.mark.parametrize(
    ("before", "change", "port"),
    [
        pytest.param("none", ["set", "wireguard"], 51872, id="turned on"),
        pytest.param("wireguard", ["rotate"], 51871, id="new keys"),
        pytest.param("wireguard", ["set", "wireguard", "--key-age", "1m", "--detach"], 51871, id="keys that age"),
        pytest.param("wireguard", ["set", "none"], 4789, id="turned off"),
    ],
)
def test_encryption_does_not_change_to_a_closed_port(
    cluster: Cluster, before: str, change: list[str], port: int
) -> None:
    def sending() -> set[int]:
        return {host.kernel.applied.config.encryption.sending for host in cluster.hosts}

    cluster.fairway("net", "encryption", "set", before)
    in_use, advice = sending(), f"open UDP port {port} between all hosts"
    cluster.links.drop_port(port)
    if "--detach" in change:
        cluster.fairway("net", "encryption", *change)
    else:
        assert advice in cluster.fairway("net", "encryption", *change, "--timeout", "10s", ok=False).stderr
    cluster.sleep(80)
    assert sending() == in_use and advice in cluster.fairway("net", "encryption", "status").stdout
    assert advice in cluster.fairway("doctor", ok=False).stdout
    assert f"UDP port {port}" in cluster.fairway("why", "host-2").stdout
    cluster.links.heal()
    cluster.wait(lambda: sending().isdisjoint(in_use), "the change goes on by itself")
    assert advice not in cluster.fairway("doctor").stdout


def test_a_change_of_encryption_still_waits_while_a_host_cannot_be_probed(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=1, workers=1)
    cluster.links.drop_port(51872)
    cluster.fairway("net", "encryption", "set", "wireguard", "--timeout", "10s", ok=False)
    cluster.hosts[1].cut_power()
    cluster.sleep(90)
    cluster.hosts[1].power_on()
    cluster.sleep(30)
    assert not cluster.json("net", "encryption", "status")["state"]["sending"]


def test_a_port_that_is_closed_holds_nothing_up_if_the_one_in_use_is_closed_too(cluster: Cluster) -> None:
    for port in (4789, 51872):
        cluster.links.drop_port(port)
    cluster.fairway("net", "encryption", "set", "wireguard")
    assert cluster.json("net", "encryption", "status")["state"]["sending"]
