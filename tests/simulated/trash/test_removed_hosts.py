"""What `host rm` does with the trash of its host."""

from __future__ import annotations

import pytest
import trio

from daemon.agent.volumes.replication import ReplicationSender
from tests.simulated.trash.app import entries, exported, follow, load, wait_entries


def with_entries(cluster, *driver: str):
    """Returns a drained host whose trash has removed and replaced data, and those entries by their content."""
    host = cluster.followers()[0]
    cluster.fairway("volume", "create", "photos", "--host", host.name, *driver)
    load(cluster, "photos", rows="replaced")
    load(cluster, "photos", "--replace", rows="removed")
    cluster.fairway("volume", "rm", "photos")
    ids = {entry["reason"]: entry["id"] for entry in wait_entries(cluster, 2)}
    cluster.fairway("volume", "create", "photos", "--host", cluster.followers()[1].name)
    cluster.fairway("host", "drain", host.name)
    return host, ids


@pytest.mark.parametrize("driver", [(), ("--driver", "image", "--size", "300m")], ids=["folder", "image"])
def test_the_trash_moves_to_other_hosts(cluster, driver):
    host, ids = with_entries(cluster, *driver)
    cluster.sleep(15)
    expiry = {entry["id"]: entry["expires_unix_ms"] for entry in entries(cluster)}
    removed = cluster.fairway("host", "rm", host.name)
    assert "photos" not in removed.stdout
    host.cut_power()
    assert {entry["id"]: entry["expires_unix_ms"] for entry in entries(cluster)} == expiry
    for content, entry_id in sorted(ids.items(), reverse=True):
        cluster.fairway("trash", "restore", entry_id, "--into", content)
        assert exported(cluster, content, "rows") == content


@pytest.fixture
def slow_transfers(monkeypatch):
    send = ReplicationSender._send

    async def send_slowly(*arguments):
        await trio.sleep(60)
        await send(*arguments)

    monkeypatch.setattr(ReplicationSender, "_send", send_slowly)


def test_a_host_that_goes_down_meanwhile_stays_in_the_cluster(cluster, slow_transfers):
    host, ids = with_entries(cluster)
    cluster.simulation.later(10, host.cut_power)
    assert "cannot move to another host" in cluster.fairway("host", "rm", host.name, ok=False).stderr
    assert {entry["id"] for entry in entries(cluster)} == {*ids.values()}


def test_the_command_waits_for_a_slow_move(cluster, slow_transfers):
    host, ids = with_entries(cluster)
    removed = cluster.fairway("host", "rm", host.name)
    assert "is moving to other hosts" in removed.stderr
    assert {entry["id"] for entry in entries(cluster)} == {*ids.values()}


def test_the_trash_of_the_leader_moves_too(cluster):
    cluster.fairway("volume", "create", "photos", "--host", (leader := cluster.leader()).name)
    load(cluster, "photos", rows="mine")
    removed = cluster.fairway("volume", "rm", "photos")
    cluster.fairway("host", "drain", leader.name)
    cluster.fairway("host", "rm", leader.name, host=next(each for each in cluster.hosts if each is not leader))
    leader.cut_power()
    follow(cluster, removed)
    assert exported(cluster, "photos", "rows") == "mine"


def test_an_entry_that_no_host_can_take_keeps_its_host_in_the_cluster(cluster):
    host, ids = with_entries(cluster)
    for other in cluster.hosts:
        if other is not host:
            cluster.fairway("host", "cordon", other.name)
    refused = cluster.fairway("host", "rm", host.name, ok=False)
    assert "fairway trash rm" in refused.stderr and any(entry_id in refused.stderr for entry_id in ids.values())
    cluster.fairway("trash", "rm", *ids.values())
    cluster.fairway("host", "rm", host.name)


def test_the_entries_of_a_lost_host_are_named_as_entries(cluster):
    host, ids = with_entries(cluster)
    host.cut_power()
    said = cluster.fairway("host", "rm", "--force", host.name).stdout
    assert all(f"{entry_id} (photos, {reason})" in said for reason, entry_id in ids.items())
    assert "can no longer be restored" in said and not entries(cluster)
