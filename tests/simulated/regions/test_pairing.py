"""`fairway region`: pairing, its refusals, and its end."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from daemon.network.regions import controller as exchange
from daemon.node.errors import Kind, Refused
from proto.accounts_pb2 import Account
from proto.regions_pb2 import Region, RegionReport
from tests.simulated.alerts import Watch
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.regions import World

ANSWERING, SILENT, REFUSING = Region.STATE_ANSWERING, Region.STATE_SILENT, Region.STATE_REFUSING


def invite(cluster: Cluster, *options: str) -> str:
    return cluster.fairway("region", "invite", "-q", *options).stdout.strip()


def refusal(cluster: Cluster, *arguments: str) -> str:
    done = cluster.fairway("region", *arguments, ok=False)
    assert done.returncode
    return done.stderr


def test_regions_learn_each_other_and_then_write_nothing(two: World) -> None:
    eu, us = two["eu"], two["us"]
    line = eu.fairway("region", "invite", "--name", "europe").stdout
    done = us.fairway("region", "join", "-", "--role", "none", stdin=f"\ufeff> {line[:70]}\r\n> {line[70:]}")
    assert (done.stdout, done.stderr) == ("Paired us with europe, which is without a role here.\n", "")
    assert [(each["name"], each["state"]) for each in eu.json("region", "ls")] == [
        ("europe", "local"),
        ("us", "answering"),
    ]
    shown = eu.fairway("region", "show", "us").stdout
    assert f"Ingress:     {us.hosts[0].address}" in shown and "viewer in the whole cluster" in shown
    assert two.peer("eu", "us").report.ca_pem == us.hosts[0].daemon.parts.identity.ca_pem
    assert not eu.json("region", "show", "us").get("sealed_tickets")
    two.sleep(15)
    revisions = eu.store.revision, us.store.revision
    two.sleep(70)
    assert (eu.store.revision, us.store.revision) == revisions


def test_refusals_store_nothing_and_leave_the_token_usable(make_world: Callable[..., World]) -> None:
    world = make_world(eu=1, us=1, ap=1)
    eu, us, ap = world.clusters.values()
    assert "choose one with --name" in refusal(eu, "invite", "--name", "EU_1")
    token, short, withdrawn = invite(eu), invite(eu, "--valid", "1s"), invite(eu)
    eu.fairway("auth", "revoke", withdrawn)
    world.sleep(1)
    assert "has expired" in refusal(us, "join", short)
    assert "was withdrawn" in refusal(us, "join", withdrawn)
    assert "incomplete or mistyped" in refusal(us, "join", token[:-3])
    assert "pass it to `fairway join`" in refusal(us, "join", eu.fairway("token", "create", "-q").stdout)
    assert "is from this cluster" in refusal(eu, "join", token)
    assert "both regions are named eu" in refusal(us, "join", token, "--name", "eu")
    world.cut_off("eu")
    assert f"cannot reach eu at {eu.hosts[0].address}:7445: no answer" in refusal(us, "join", token)
    world.links.heal()
    assert not len(us.store.table(Region)) and not us.store.table(Account).unique("name", "region/eu")

    us.fairway("region", "join", token)
    assert "us is already paired with eu" in refusal(us, "join", invite(eu))
    assert "eu is already paired with us" in refusal(eu, "join", invite(us))
    assert "used by another cluster" in refusal(ap, "join", token)
    assert "keeps that while it has peers" in refusal(eu, "invite", "--name", "europe")
    token = invite(eu)
    assert "eu is paired with another cluster named us" in refusal(ap, "join", token, "--name", "us")
    ap.fairway("region", "join", token, "--name", "asia")
    assert eu.fairway("region", "ls", "-q").stdout.split() == ["eu", "asia", "us"]
    assert us.fairway("region", "ls", "-q").stdout.split() == ["us", "eu"]


def test_pairing_ends_by_itself_after_a_lost_reply_and_a_restart(two: World, monkeypatch: pytest.MonkeyPatch) -> None:
    eu, us, pair = two["eu"], two["us"], exchange.RegionController._pair

    async def lose_the_reply(*arguments: Any) -> None:
        await pair(*arguments)
        two.cut_off("us")
        raise Refused("never heard", Kind.UNAVAILABLE)

    monkeypatch.setattr(exchange.RegionController, "_pair", lose_the_reply)
    assert "keeps trying" in refusal(us, "join", invite(eu))
    assert "has not confirmed the pairing" in us.fairway("doctor", ok=False).stdout
    two.go_dark("us")
    us.make_whole()
    two.wait_state("us", "eu", ANSWERING)
    two.wait_state("eu", "us", ANSWERING)


def test_a_dark_region_is_named_and_delays_nothing(paired: World) -> None:
    eu, watch = paired["eu"], Watch(paired["eu"])
    paired.go_dark("us")
    assert paired.wait_state("eu", "us", SILENT) < 10
    assert "region us does not answer" in eu.fairway("doctor", ok=False).stdout
    watch.fires("region-silent", "us")
    assert "silent" in eu.fairway("events").stdout
    revision = eu.store.revision
    paired.sleep(70)
    assert eu.store.revision == revision
    paired["us"].make_whole()
    assert paired.wait_state("eu", "us", ANSWERING) < 7
    watch.all_resolve()


def test_a_region_that_was_removed_while_dark_is_refused_and_can_pair_again(paired: World) -> None:
    eu, us = paired["eu"], paired["us"]
    paired.go_dark("us")
    assert "fairway region rm eu" in eu.fairway("region", "rm", "us").stdout
    us.make_whole()
    paired.wait_state("us", "eu", REFUSING)
    assert not paired.peer("us", "eu").report.ingress_addresses and paired.peer("eu", "us") is None
    assert "region eu no longer accepts this one" in us.fairway("doctor", ok=False).stdout
    paired.pair("eu", "us")  # in place of what us has left of the first pairing
    us.fairway("auth", "revoke", "region/eu")
    us.wait_stored(lambda: paired.peer("us", "eu") is None, "the region goes with its account")
    paired.wait_state("eu", "us", REFUSING)
    paired.pair("eu", "us")  # the same on the inviting side


@pytest.mark.release
def test_a_region_that_cannot_be_called_is_heard_through_its_own_calls(two: World) -> None:
    eu, us = two["eu"], two["us"]
    us.hosts[0].wires.listeners.pop(7445)
    assert "eu has not reached this region" in us.fairway("region", "join", invite(eu)).stderr
    two.wait_state("eu", "us", SILENT)
    assert "connection refused" in two.peer("eu", "us").problem
    us.fairway("node", "label", "us-1", "ingress=false")
    eu.wait_stored(lambda: not two.peer("eu", "us").report.ingress_addresses, "the report arrives", 5)


@pytest.mark.release
def test_followers_pair_at_a_given_address_and_a_wrong_clock_is_named(make_world: Callable[..., World]) -> None:
    world = make_world(eu=3, us=3)
    eu, us = world["eu"], world["us"]
    given = eu.followers()[0]
    token = eu.fairway("region", "invite", "-q", "--address", given.address, host=given).stdout
    for host in us.hosts:
        host.jump_clock(-600)
    us.fairway("region", "join", token, host=us.followers()[0])
    assert "answering" in us.fairway("region", "ls", host=us.followers()[1]).stdout
    late = world.add_cluster("ap")
    late.hosts[0].jump_clock(-7200)
    assert "compare the clocks" in refusal(late, "join", invite(eu))


@pytest.mark.release
def test_a_large_report_arrives_and_one_too_large_is_named(paired: World) -> None:
    fillers, size_bytes = paired["us"].hosts[0].daemon.parts.voter_parts.regions.fillers, 400_000
    later = StringValue()  # as field 1000, which this build does not know

    def fill(report: RegionReport) -> None:
        later.value = "x" * size_bytes
        report.MergeFromString(b"\xc2\x3e" + later.SerializeToString()[1:])

    fillers.append(fill)
    paired["eu"].wait_stored(lambda: paired.peer("eu", "us").report.ByteSize() > 400_000, "it is stored", 3)
    size_bytes = 600_000
    paired.wait_state("eu", "us", SILENT)
    assert "larger than 512 KiB" in paired.peer("eu", "us").problem
    fillers.clear()
    paired.wait_state("eu", "us", ANSWERING)
