"""Events outlast restarts and leaders, and are the same on every voter."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from tests.simulated.access.accounts import add_account, grant
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.host import Host

APP = """
name: shop
services:
  web: {image: "static-web:1", init: true}
"""


def file_of(host: Host) -> Path:
    return host.config.host.state_folder / "raft" / "events.sqlite"


def lines(cluster: Cluster, *options: str) -> list[str]:
    return cluster.fairway("events", *options, host=cluster.wait_leader()).stdout.splitlines()


def told_by(cluster: Cluster, host: Host) -> list[str]:
    if cluster.wait_leader() is not host:
        cluster.fairway("raft", "transfer", host.name)
        cluster.wait_steady()
    assert cluster.leader() is host
    return lines(cluster, "--since", "2w")


def test_voters_that_were_down_are_new_or_lost_their_file_tell_the_same(cluster: Cluster, image: None) -> None:
    cluster.deploy(APP)
    before = lines(cluster)
    assert any("service shop/web created by local/root" in line for line in before)
    leader, (damaged, _) = cluster.leader(), cluster.followers()
    leader.cut_power()
    cluster.fairway("scale", "shop/web=2", host=cluster.wait_leader())
    cluster.make_whole()
    damaged.stop_daemon()
    cluster.wait(lambda: not damaged.daemon_runs, "it has stopped")
    file_of(damaged).write_bytes(b"garbage" * 1000)
    cluster.make_whole()
    for _ in range(2):
        cluster.add_host()
    cluster.wait_steady()
    cluster.sleep(10)
    first = told_by(cluster, leader)
    assert first[: len(before)] == before
    assert sum("scaled by local/root" in line for line in first) == 1
    for host in (damaged, cluster.hosts[-1]):
        assert told_by(cluster, host) == first


def test_a_single_voter_keeps_them_and_a_window_ends_by_itself(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=1)
    cluster.load_image()
    cluster.deploy(APP)
    cluster.wait_released()
    before, (host,) = lines(cluster), cluster.hosts
    cluster.sleep(30)
    host.kill_daemon()
    cluster.make_whole()
    cluster.fairway("scale", "shop/web=2")
    assert lines(cluster)[: len(before)] == before != lines(cluster)
    assert lines(cluster, "--until", "20s") == lines(cluster, "--since", "2w", "--until", "20s", "-f") == before
    assert lines(cluster, "--since", "20s") == lines(cluster)[len(before) :]
    assert "before --since" in cluster.fairway("events", "--since", "1h", "--until", "2h", ok=False).stderr


def test_a_tenant_inherits_no_events_with_its_name(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=1)
    cluster.fairway("tenant", "create", "red")
    cluster.fairway("volume", "create", "of-the-first", "--tenant", "red")
    cluster.fairway("volume", "rm", "of-the-first", "--tenant", "red")
    cluster.sleep(2)
    cluster.fairway("tenant", "rm", "red")
    cluster.fairway("tenant", "create", "red")
    cluster.fairway("volume", "create", "of-the-second", "--tenant", "red")
    anna = add_account(cluster, "anna", grant("viewer", "red"))
    for options in ((), ("--since", "2w"), ("-A",)):
        told = anna.fairway("events", *options).stdout
        assert "of-the-second" in told
        assert "of-the-first" not in told
