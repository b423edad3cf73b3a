"""Volumes with copies: the events and limits of docs/reference/failover.md."""

from __future__ import annotations

import pytest

from tests.simulated.volumes import INTERVAL_S, Data, replicated, stored_volumes
from tests.simulated.world.disks.writers import WRITE_S

LEASE_S = 10.0
RENEW_S = 1.0
TAKEOVER_S = LEASE_S * 1.01 + 2  # after the last renewal
START_S = 1.0  # from the takeover until a task writes
ELECTION_S = 3.0
RESTART_LEASE_S = 60.0


def now_s(cluster) -> float:
    return cluster.simulation.now_s


def assert_undisturbed(data: Data, writers: int, claim: int) -> None:
    data.wait_write()
    assert (data.writers(), data.volume.claim.number, data.volume.HasField("failover")) == (writers, claim, False)
    assert data.records() == data.written()


@pytest.mark.parametrize("role", ["follower", "leader"])
def test_a_copy_takes_over_after_a_power_cut(cluster, role):
    data = replicated(cluster, cluster.wait_leader() if role == "leader" else cluster.followers()[0])
    old, (copy,), before, cut_s = data.home, data.copies, data.written(), now_s(cluster)
    old.cut_power()
    first = data.wait_write(copy)
    assert TAKEOVER_S - RENEW_S <= first.at_s - cut_s <= TAKEOVER_S + START_S + (ELECTION_S if role == "leader" else 0)
    assert first.fence > before[-1].fence
    *kept, _ = data.records()
    assert kept == before[: len(kept)]
    lost_s = before[-1].at_s - kept[-1].at_s
    assert lost_s <= INTERVAL_S
    assert data.volume.failover.loss_ms / 1000 >= lost_s - RENEW_S - WRITE_S

    cluster.make_whole()
    data.wait_copied()
    assert data.home is copy
    assert Data(cluster, f"db/{data.volume.failover.kept_as}").exported() == before


@pytest.mark.parametrize(
    ("fault", "filesystem"), [("frozen daemon", "btrfs"), ("partition", "xfs"), ("partition", "ext4")]
)
def test_the_fence_stops_the_old_writer_before_a_copy_takes_over(cluster, fault, filesystem):
    data = replicated(cluster, cluster.followers()[0], filesystem)
    old, (copy,), began_s = data.home, data.copies, now_s(cluster)
    (container,) = old.containerd.running()
    old.freeze_daemon() if fault == "frozen daemon" else cluster.links.partition([old])
    first = data.wait_write(copy)
    assert LEASE_S - RENEW_S - 0.01 <= container.exited_s - began_s <= LEASE_S + 0.01
    assert container.exited_s + 2 <= first.at_s <= began_s + TAKEOVER_S + START_S
    assert not old.disks.mounted()

    cluster.make_whole()
    cluster.poll(lambda: "killed by the fence" in cluster.fairway("ps", "-a", "db").stdout, "ps says why")
    lost = Data(cluster, f"db/{data.volume.failover.kept_as}")
    assert lost.name.startswith("db/data.1@lost-")
    assert f"volume {lost.name}: set aside" in cluster.fairway("doctor", "--all", ok=False).stdout
    assert "s of changes are lost" in cluster.fairway("volume", "why", data.name).stdout
    assert {*lost.exported(), *data.records()} == {*data.written()}
    assert "--force" in cluster.fairway("volume", "rm", lost.name, ok=False).stderr
    cluster.fairway("volume", "rm", "--force", lost.name)
    cluster.poll(lambda: lost.id not in old.disks.stored(), "its data are deleted")


def test_a_host_that_reaches_its_copy_but_not_the_leader_is_replaced_within_two_leases(cluster):
    old, copy = cluster.followers()
    data = replicated(cluster, old)
    (container,), began_s = old.containerd.running(), now_s(cluster)
    cluster.links.partition([old], [cluster.wait_leader()])
    first = data.wait_write(copy)
    assert container.exited_s - began_s > TAKEOVER_S  # promises have extended its lease
    assert container.exited_s + 2 <= first.at_s <= began_s + 2 * TAKEOVER_S + START_S


def test_a_volume_stays_when_its_host_returns_within_the_lease(cluster):
    data = replicated(cluster, cluster.followers()[0])
    home, writers, claim = data.home, data.writers(), data.volume.claim.number
    home.kill_daemon()
    cluster.sleep(LEASE_S - RENEW_S - 1)
    cluster.make_whole()
    cluster.sleep(LEASE_S)
    assert_undisturbed(data, writers, claim)

    home.cut_power()
    cluster.sleep(LEASE_S - RENEW_S - 1)
    home.power_on()
    assert_undisturbed(data, writers + 1, claim)


def test_a_stopped_daemon_has_a_minute_to_return(cluster):
    data = replicated(cluster, cluster.followers()[0])
    old, (copy,) = data.home, data.copies
    (container,), began_s = old.containerd.running(), now_s(cluster)
    old.stop_daemon()
    first = data.wait_write(copy)
    assert RESTART_LEASE_S <= container.exited_s - began_s <= RESTART_LEASE_S + 1
    assert container.exited_s + 2 <= first.at_s <= began_s + RESTART_LEASE_S * 1.01 + 3 + START_S


def test_a_task_outlasts_a_slow_restart_of_its_daemon(cluster):
    data = replicated(cluster, cluster.followers()[0])
    home, writers, claim = data.home, data.writers(), data.volume.claim.number
    home.stop_daemon()
    cluster.sleep(2 * LEASE_S)
    assert not home.daemon_runs
    cluster.make_whole()
    assert_undisturbed(data, writers, claim)


def test_a_task_outlasts_a_blocked_main_loop(cluster):
    data = replicated(cluster, cluster.followers()[0])
    writers, claim = data.writers(), data.volume.claim.number
    data.home.stall_daemon(2 * LEASE_S)
    cluster.sleep(2 * LEASE_S)
    cluster.wait_steady()
    assert_undisturbed(data, writers, claim)


def test_without_a_leader_a_task_runs_while_the_host_of_its_copy_answers(cluster):
    data = replicated(cluster, cluster.followers()[0])
    home, (copy,), writers, claim = data.home, data.copies, data.writers(), data.volume.claim.number
    (container,) = home.containerd.running()
    cluster.links.drop_port(home.config.raft.port)
    cluster.sleep(2 * LEASE_S)
    assert cluster.leader() is None
    assert_undisturbed(data, writers, claim)

    copy.freeze_daemon()
    assert LEASE_S - RENEW_S - 0.01 <= cluster.wait(lambda: not container.running, "it is killed") <= LEASE_S + 0.01
    cluster.make_whole()
    assert_undisturbed(data, writers + 1, claim)
    why = f"the lease of volume data.1 ran out: no leader answered for 10 s, nor did {copy.name}"
    for command in (("ps", "-a", "db"), ("volume", "why", data.name), ("doctor",)):
        said = " ".join(cluster.fairway(*command, ok=False).stdout.split())
        assert f"killed by the fence, because {why}" in said
    assert "failed" not in cluster.fairway("volume", "why", data.name).stdout


def test_a_drain_loses_nothing(cluster):
    data = replicated(cluster, cluster.followers()[0], "xfs")
    old, (copy,) = data.home, data.copies
    target = data.other(copy)
    cluster.fairway("node", "cordon", copy.name)
    cluster.fairway("node", "drain", old.name)
    data.wait_write(target)
    assert data.records() == data.written()
    assert data.written(target)[0].at_s - data.written(old)[-1].at_s <= WRITE_S + START_S
    cluster.fairway("node", "activate", copy.name)
    data.wait_copied()
    assert "fairway_volume_copy_lag_seconds{" in cluster.fairway("metrics", target.name).stdout


def test_a_copy_takes_over_from_a_failed_disk(cluster):
    data = replicated(cluster, cluster.followers()[0])
    old, (copy,), before = data.home, data.copies, data.written()
    old.disks.fail()
    data.wait_write(copy)
    *kept, _ = data.records()
    assert kept == before[: len(kept)]
    assert before[-1].at_s - kept[-1].at_s <= INTERVAL_S


def test_a_copy_that_has_lost_its_disk_does_not_take_over(cluster):
    old, copy = cluster.followers()
    data = replicated(cluster, old)
    copy.cut_power()
    copy.disks.replace()
    before = data.written()
    old.cut_power()
    copy.power_on()
    cluster.sleep(2 * TAKEOVER_S + START_S)
    assert data.written() == before
    cluster.make_whole()
    data.wait_write(old)
    assert data.records() == data.written()
    data.wait_copied()
    assert not [name for name in stored_volumes(cluster) if "@lost" in name]
