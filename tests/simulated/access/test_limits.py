"""Limits on the calls and streams of limited callers."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

import grpc
import pytest
import trio
import trio.testing

from daemon.access.rate_limits import BURST_S, TENANT_FACTOR
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.control_pb2_grpc import ControlStub
from runtime.logs.read_pace import READS_PER_S_MAX, ReadPace
from tests.simulated.access.accounts import add_account, add_tenant, grant
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.containerd.images import write_archive

RATE, STREAMS, FLOOD_S = 4, 2, 10
CHATTY = """
name: shop
services:
  web:
    image: static-web:1
    command: [sh, -c, "echo tick; sleep infinity"]
    deploy: {replicas: 3}
"""


@pytest.fixture
def cluster(make_cluster: Callable[..., Cluster]) -> Cluster:
    made = make_cluster(hosts=1)
    for name in ("red", "blue"):
        add_tenant(made, name, quota=objects.Quota(calls_per_second=RATE, streams=STREAMS))
    return made


def viewer(cluster: Cluster, name: str, tenant: str) -> ControlStub:
    return add_account(cluster, name, grant("viewer", tenant)).control()


@pytest.mark.parametrize(("identities", "share"), [(1, 1), (5, TENANT_FACTOR)])
def test_a_flood_is_slowed_down_and_holds_up_no_other_tenant(cluster: Cluster, identities: int, share: int) -> None:
    floods = [viewer(cluster, f"flood-{number}", "red") for number in range(identities)]
    calm, answered, waits_s = viewer(cluster, "calm", "blue"), [], []

    async def flood(stub: ControlStub) -> None:
        while True:
            answered.append(await stub.ListApps(control.ListAppsRequest()))

    async def both() -> None:
        async with trio.open_nursery() as nursery:
            for stub in floods * 4:
                nursery.start_soon(flood, stub)
            for _ in range(FLOOD_S):
                await trio.sleep(1)
                began_s = trio.current_time()
                await calm.ListApps(control.ListAppsRequest())
                waits_s.append(trio.current_time() - began_s)
            nursery.cancel_scope.cancel()

    cluster.simulation.call(both)
    allowed = RATE * share * (FLOOD_S + BURST_S)
    assert allowed / 2 < len(answered) <= allowed
    assert max(waits_s) < 0.05


def test_a_backlog_is_refused_and_costs_nothing(cluster: Cluster) -> None:
    stub, refusals = viewer(cluster, "ci", "red"), []

    async def ask() -> None:
        try:
            await stub.ListApps(control.ListAppsRequest())
        except grpc.aio.AioRpcError as error:
            refusals.append((error.code(), error.details()))

    async def burst() -> None:
        async with trio.open_nursery() as nursery:
            for _ in range(200):
                nursery.start_soon(ask)

    cluster.simulation.call(burst)
    ((code, details),) = set(refusals)
    assert code is grpc.StatusCode.RESOURCE_EXHAUSTED
    assert "user/ci is far above its limit of 4 calls a second" in details
    cluster.call(stub.ListApps, control.ListAppsRequest())


def test_streams_are_bounded_and_count_only_while_they_are_open(cluster: Cluster) -> None:
    ci = add_account(cluster, "ci", grant("viewer", "red"))
    followers = [cluster.start("events", "--follow", "--context", ci.name) for _ in range(STREAMS)]
    cluster.sleep(1)
    assert "user/ci has reached its limit of 2 open streams" in ci.fairway("events", ok=False).stderr
    followers[0].interrupt()
    cluster.sleep(1)
    ci.fairway("events")


def test_each_followed_task_counts_as_half_a_stream(cluster: Cluster) -> None:
    cluster.fairway("image", "load", str(write_archive(cluster.folder / "image.tar")), "--tenant", "red")
    cluster.deploy(CHATTY, "--tenant", "red")
    follower = cluster.start(
        "logs", "--follow", "shop", "--context", add_account(cluster, "ci", grant("viewer", "red")).name
    )
    cluster.sleep(5)
    follower.interrupt()
    shown = follower.result()
    assert shown.stdout.count("tick") == 3
    assert (shown.stdout + shown.stderr).count("has reached its limit of 2 open streams") == 1


def test_a_host_reads_logs_for_each_tenant_at_a_bounded_rate() -> None:
    pace, reads = ReadPace(), Counter[str]()

    async def follow(share: str, pause_s: float) -> None:
        while True:
            await pace.wait(share)
            reads[share] += 1
            await trio.sleep(pause_s)

    async def main() -> None:
        with trio.move_on_after(9.95):
            async with trio.open_nursery() as nursery:
                for share in ["red"] * 300 + ["blue"] + [""] * 20:
                    nursery.start_soon(follow, share, 0.1)

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    assert (reads["blue"], reads[""]) == (100, 2000)
    assert 10 * READS_PER_S_MAX < reads["red"] <= 15 * READS_PER_S_MAX
