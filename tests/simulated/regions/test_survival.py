"""What a pairing outlasts."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from proto.regions_pb2 import Region
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.host import Host
from tests.simulated.world.regions import World

DAY_S = 86_400


def wait_exchanging(world: World) -> None:
    """Until each leader has had a new answer from the other, and has its present report."""
    began_s = world.simulation.now_s

    def knows(here: str, there: str) -> bool:
        leader, other, region = world[here].leader(), world[there].leader(), world.peer(here, there)
        if leader is None or other is None or region.state != Region.STATE_ANSWERING:
            return False
        is_current = region.report.ca_pem == other.daemon.parts.identity.ca_pem
        is_current &= other.address in [each.host for each in region.report.voters]
        return is_current and (leader.daemon.parts.voter_parts.regions.heard_s(region.meta.id) or 0) > began_s

    world["eu"].poll(lambda: knows("eu", "us") and knows("us", "eu"), "both directions work", 40)


def restore(cluster: Cluster, path: str, passphrase: str) -> Host:
    """On a new host, after the only voter has lost its power."""
    cluster.hosts[0].cut_power()
    fresh = cluster.new_host()
    cluster.sleep(1)
    cluster.fairway("restore", path, "--passphrase-file", passphrase, "--yes", host=fresh)
    return cluster.wait_leader()


@pytest.mark.release
def test_new_leaders_and_new_voters(make_world: Callable[..., World]) -> None:
    world = make_world(eu=3, us=1)
    world.pair("eu", "us")
    eu, since = world["eu"], world.peer("us", "eu").state_since_unix_ms
    eu.wait_leader().cut_power()
    wait_exchanging(world)
    assert world.peer("us", "eu").state_since_unix_ms == since  # an election is no silence
    eu.make_whole()
    world.cut_off("us")
    for number, host in enumerate(eu.hosts):
        host.wires.change_address(f"198.18.7.{number + 1}")
        eu.poll(lambda host=host: eu.node(host).address == host.address and eu.is_steady(), "it has moved")
    world.links.heal()
    wait_exchanging(world)


@pytest.mark.release
def test_the_only_voter_is_replaced_while_the_peer_is_dark(paired: World) -> None:
    eu, old = paired["eu"], paired["eu"].hosts[0]
    paired.go_dark("us")
    new, _ = eu.add_host(), eu.add_host()
    eu.wait_steady()
    eu.fairway("node", "drain", old.name)
    eu.fairway("raft", "transfer", new.name)
    eu.fairway("node", "rm", old.name, host=new)
    eu.poll(lambda: eu.leader() not in (None, old) and eu.node(old) is None, "a new host leads")
    paired["us"].make_whole()
    wait_exchanging(paired)


@pytest.mark.release
def test_both_have_moved(paired: World) -> None:
    for number, cluster in enumerate(paired.clusters.values(), 1):
        cluster.hosts[0].wires.change_address(f"198.18.7.{number}")
    paired.wait_state("eu", "us", Region.STATE_SILENT)
    paired["eu"].fairway("region", "update", "us", "--address", "198.18.7.2")
    wait_exchanging(paired)


def test_rotations_also_while_the_other_is_dark(paired: World) -> None:
    eu, us = paired["eu"], paired["us"]
    since = paired.peer("us", "eu").state_since_unix_ms
    eu.fairway("auth", "rotate-ca")
    wait_exchanging(paired)
    assert paired.peer("us", "eu").state_since_unix_ms == since
    paired.go_dark("us")
    eu.fairway("auth", "rotate-ca")
    assert "credentials for other regions" in eu.fairway("auth", "rotate-ca", "--stolen").stdout
    paired.go_dark("eu")
    us.make_whole()
    us.fairway("auth", "rotate-ca")
    us.fairway("auth", "rotate-key")
    eu.make_whole()
    wait_exchanging(paired)


@pytest.mark.release
def test_certificates_that_have_expired(paired: World) -> None:
    paired.cut_off("us")
    for cluster in paired.clusters.values():
        cluster.hosts[0].jump_clock(40 * DAY_S)
    paired.wait_state("eu", "us", Region.STATE_SILENT)
    paired.wait_state("us", "eu", Region.STATE_SILENT)
    paired.links.heal()
    wait_exchanging(paired)


@pytest.mark.release
def test_a_restore_elsewhere_from_before_a_rotation(paired: World, passphrase: str) -> None:
    eu, path = paired["eu"], str(paired["eu"].folder / "backup")
    eu.fairway("backup", "create", path, "--passphrase-file", passphrase)
    eu.fairway("auth", "rotate-ca")
    wait_exchanging(paired)
    restore(eu, path, passphrase)
    eu.poll(lambda: eu.hosts[-1].address in str(paired.peer("us", "eu").report), "us hears of it")
    began_s, regions = paired.simulation.now_s, paired["us"].hosts[0].daemon.parts.voter_parts.regions
    paired.wait(lambda: regions.heard_s(paired.peer("us", "eu").meta.id) > began_s, "us calls it", 20)


def test_a_restore_does_not_revive_a_removed_region(paired: World, passphrase: str) -> None:
    eu, path = paired["eu"], str(paired["eu"].folder / "backup")
    old = eu.add_host(worker=True)
    eu.fairway("backup", "create", path, "--passphrase-file", passphrase)
    paired.go_dark("us")
    eu.fairway("region", "rm", "us")
    eu.sleep(1)
    fresh = restore(eu, path, passphrase)
    token = eu.fairway("token", "create", "--role", "worker", "-q", host=fresh).stdout.strip()
    eu.wait(lambda: not old.daemon.parts.link.connection.connected, "the worker misses its leader")
    eu.fairway("join", fresh.address, "--token", token, host=old)  # it remembers the revocation
    eu.poll(lambda: eu.fairway("region", "ls", "-q", host=fresh).stdout == "eu\n", "it is removed again", 5)
    paired["us"].make_whole()
    paired["us"].fairway("region", "update", "eu", "--address", fresh.address)
    paired.wait_state("us", "eu", Region.STATE_REFUSING)
