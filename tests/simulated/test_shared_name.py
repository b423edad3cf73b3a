"""One DNS name that several regions keep."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from daemon.node.errors import Kind, Refused
from proto.regions_pb2 import Region
from tests.simulated.world.regions import World

NAME = "app.example.test."
CREATE = ("net", "address", "create", "front", "--dns", NAME, "--hook", "/usr/local/bin/hook", "--all-regions")


def addresses(world: World, *regions: str) -> set[str]:
    return {host.address for name in regions for host in world[name].hosts}


def wait_records(world: World, wanted: set[str], seconds_max: float = 60) -> float:
    records = world.links.provider.records
    return world.wait(lambda: set(records.get(NAME, ())) == wanted, f"the name has {wanted}", seconds_max)


def published(world: World) -> list[set[str]]:
    """Since the runs were cleared."""
    return [set(run.arguments[2:]) for run in world.links.provider.runs if run.arguments[0] == "set"]


def share(world: World) -> World:
    world.pair_all()
    for cluster in world.clusters.values():
        cluster.fairway(*CREATE)
    wait_records(world, addresses(world, *world.clusters))
    world.sleep(5)
    assert all(each == addresses(world, *world.clusters) for each in published(world))
    assert {run.arguments[0] for run in world.links.provider.runs} == {"set"}
    world.links.provider.runs.clear()
    return world


@pytest.fixture
def world(make_world: Callable[..., World]) -> World:
    return share(make_world(eu=1, us=1))


def test_a_dark_region_leaves_the_name_and_returns(make_world: Callable[..., World]) -> None:
    world = share(make_world(eu=1, us=1, ap=1))
    world.go_dark("us")
    assert 30 < wait_records(world, addresses(world, "eu", "ap")) < 45
    world.sleep(10)
    assert "region us is dark, and is left out" in world["eu"].fairway("doctor", ok=False).stdout
    world.links.provider.runs.clear()
    world["us"].make_whole()
    assert wait_records(world, addresses(world, "eu", "us", "ap")) < 15
    assert all(each >= addresses(world, "eu", "ap") for each in published(world))

    for name in ("eu", "ap"):
        world[name].fairway("region", "rm", "us")
    world["us"].fairway("net", "address", "rm", "front")
    wait_records(world, addresses(world, "eu", "ap"))


@pytest.mark.parametrize("write_s", [20, 40])
def test_a_slow_provider_tells_a_dark_region_from_a_broken_link(world: World, write_s: float) -> None:
    world.links.provider.write_s = write_s
    world.cut_off("us")
    world.sleep(5 * write_s)
    assert all(each == addresses(world, "eu", "us") for each in published(world))
    world.go_dark("us")
    wait_records(world, addresses(world, "eu"), 7 * write_s)


def test_regions_that_only_lose_each_other_agree_through_their_notes(world: World) -> None:
    world.cut_off("us")
    world.sleep(60)
    world["us"].fairway("node", "label", "us-1", "ingress-address=203.0.113.7")
    moved = {"203.0.113.7", *addresses(world, "eu")}
    world.sleep(25)
    assert all(len(each) == 2 for each in published(world))
    world.links.provider.runs.clear()
    world["eu"].hosts[0].cut_power()  # what it has stored of us is out of date
    world["eu"].make_whole()
    world.sleep(60)
    assert {run.host for run in world.links.provider.runs if run.arguments[0] == "set"} >= {"eu-1"}
    assert all(each == moved for each in published(world))

    world.go_dark("us")
    wait_records(world, addresses(world, "eu"))
    world["us"].hosts[0].power_on()
    assert wait_records(world, moved) < 30


@pytest.mark.release
@pytest.mark.parametrize("failing", ["set-txt", "get-txt"])
def test_no_region_is_left_out_while_the_witness_fails(world: World, failing: str) -> None:
    world.links.provider.failing = {failing}
    world.cut_off("us")
    world.sleep(60)
    assert "cannot follow regions that do not answer" in world["eu"].fairway("doctor", ok=False).stdout
    world.links.provider.failing = set()
    world.sleep(60)
    assert all(each == addresses(world, "eu", "us") for each in published(world))
    world.links.heal()
    world.wait_state("eu", "us", Region.STATE_ANSWERING)
    world.sleep(30)
    world.links.provider.runs.clear()
    world.sleep(30)
    assert all(run.arguments[0] == "set" for run in world.links.provider.runs)


@pytest.mark.release
def test_a_region_that_is_heard_but_does_not_hear_stays(world: World) -> None:
    async def blocked(*_: object) -> None:
        raise Refused("a firewall drops the connections that us opens", Kind.UNAVAILABLE)

    world["us"].hosts[0].daemon.parts.voter_parts.regions._ask = blocked
    world.sleep(90)
    assert (world.peer("us", "eu").state, world.peer("eu", "us").state) == (Region.STATE_SILENT, Region.STATE_ANSWERING)
    assert all(each == addresses(world, "eu", "us") for each in published(world))


@pytest.mark.release
def test_a_region_without_the_name_is_covered_and_doctor_asks_for_it(make_world: Callable[..., World]) -> None:
    world = make_world(eu=1, us=1)
    world.pair_all()
    world["eu"].fairway(*CREATE)
    wait_records(world, addresses(world, "eu", "us"))
    assert "region us does not keep app.example.test" in world["eu"].fairway("doctor", ok=False).stdout
