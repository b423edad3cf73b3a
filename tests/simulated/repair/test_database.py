"""A voter whose database is damaged."""

from __future__ import annotations

import shutil
from collections.abc import Callable

import pytest

from tests.damage import commands_in, overwrite, remove, truncate
from tests.simulated.judge.record import Rule
from tests.simulated.repair.notes import (
    back_up,
    database,
    deploy_notes,
    follow_status,
    own_status,
    reboot,
    set_aside,
    spoil_row,
    stop_notes,
    wait_whole,
)
from tests.simulated.volumes import Data, compose
from tests.simulated.world.cluster import Cluster

LOSSES = {"damaged": spoil_row, "emptied": lambda host: remove(database(host).parent)}


def test_a_damaged_voter_fetches_the_state_by_itself_and_keeps_its_volume(cluster: Cluster) -> None:
    data = deploy_notes(cluster)
    host, before, node_id = data.home, data.records(), data.volume.node_id
    reboot(cluster, spoil_row, host)
    wait_whole(cluster, data, before)
    assert data.volume.node_id == node_id
    (kept,) = set_aside(host, "raft")
    assert (kept / "cluster.sqlite").stat().st_size
    assert "notes/data" not in cluster.fairway("prune", "--volumes", "--dry-run").stdout


def test_a_voter_that_has_lost_its_last_writes_does_not_vote_with_the_rest(cluster: Cluster) -> None:
    """As when the write-ahead log is cut off: every row that is left is sound."""
    data, old = deploy_notes(cluster), cluster.folder / "old.sqlite"
    host, before = data.home, data.records()
    reboot(cluster, lambda _: shutil.copy(database(host), old), host)
    wait_whole(cluster, data, before)
    cluster.sleep(2)
    reboot(cluster, lambda _: shutil.copy(old, database(host)), host)
    wait_whole(cluster, data, before)
    assert len(set_aside(host, "raft")) == 1


def test_a_damaged_voter_makes_no_majority_with_one_that_lacks_a_change(cluster: Cluster) -> None:
    data = deploy_notes(cluster)
    leader, (damaged, behind), before = cluster.leader(), cluster.followers(), data.records()
    behind.cut_power()
    cluster.fairway("token", "create", "--name", "acknowledged", host=leader)
    leader.cut_power()
    reboot(cluster, spoil_row, damaged)
    behind.power_on()
    cluster.sleep(30)
    assert cluster.leader() is None and not set_aside(damaged, "raft")
    assert "start those that are down" in own_status(cluster, damaged)["message"]
    leader.power_on()
    wait_whole(cluster, data, before)
    assert "acknowledged" in cluster.fairway("token", "ls").stdout


@pytest.mark.parametrize("loss", LOSSES)
def test_two_of_three_follow_the_one_that_recovers(cluster: Cluster, passphrase: str, loss: str) -> None:
    data = deploy_notes(cluster)
    backup, before, intact = back_up(cluster, passphrase), data.records(), data.other()
    lost = [host for host in cluster.hosts if host is not intact]
    reboot(cluster, LOSSES[loss], *lost)
    cluster.sleep(5)
    assert ["raft", "recover"] in commands_in(own_status(cluster, lost[0])["message"])
    refused = cluster.fairway("restore", backup, "--passphrase-file", passphrase, "--yes", host=lost[0], ok=False)
    assert refused.returncode == 1 and f"`fairway raft recover` on {intact.name}" in refused.stderr
    cluster.fairway("recover", "--yes", host=intact)
    wait_whole(cluster, data, before)


@pytest.mark.parametrize("loss", LOSSES)
def test_all_three_follow_the_one_that_is_restored(cluster: Cluster, passphrase: str, loss: str) -> None:
    data = deploy_notes(cluster)
    back_up(cluster, passphrase)
    before, host = data.records(), data.other()
    reboot(cluster, LOSSES[loss], *cluster.hosts)
    cluster.sleep(5)
    follow_status(cluster, host, passphrase)
    wait_whole(cluster, data, before)


def test_a_global_service_keeps_its_volume_on_the_host_that_is_restored(cluster: Cluster, passphrase: str) -> None:
    cluster.load_image()
    cluster.deploy(compose("notes", {"data": {}}, deploy={"mode": "global"}))
    data = Data(cluster, "notes/data.1")
    back_up(cluster, passphrase)
    host, before = data.home, data.records()
    reboot(cluster, lambda each: overwrite(database(each)), *cluster.hosts)
    follow_status(cluster, host, passphrase)
    cluster.wait_steady()
    cluster.wait_serving("notes/s", 3)
    data.wait_write(host)
    assert before and data.records()[: len(before)] == before


def test_the_only_voter_is_restored_in_place(single: Cluster, passphrase: str) -> None:
    data = deploy_notes(single)
    host, before, node_id = data.home, data.records(), data.volume.node_id
    single.fairway("node", "label", host.name, "disk=fast")
    backup = back_up(single, passphrase)
    reboot(single, lambda _: truncate(database(host)), host)
    damaged = database(host).read_bytes()
    for command in (["doctor"], ["ls"], ["leave"], ["recover", "--yes"]):
        done = single.fairway(*command, ok=False)
        assert done.returncode and "`fairway cluster restore BACKUP" in done.stdout + done.stderr, command
        assert "host rm" not in done.stdout + done.stderr and "voters that are down" not in done.stdout + done.stderr
    rehearsal = single.fairway("restore", backup, "--passphrase-file", passphrase, "--yes", "--rehearsal", ok=False)
    assert "a rehearsal needs a host that belongs to no cluster" in rehearsal.stderr
    single.fairway("restore", backup, "--passphrase-file", passphrase, "--plan")
    assert not set_aside(host, "raft")
    single.fairway("restore", backup, "--passphrase-file", passphrase, "--yes")
    wait_whole(single, data, before)
    assert data.volume.node_id == node_id and single.node(host).meta.labels["disk"] == "fast"
    assert [(each / "cluster.sqlite").read_bytes() for each in set_aside(host, "raft")] == [damaged]


def test_workers_follow_the_only_voter_that_is_restored(make_cluster: Callable[..., Cluster], passphrase: str) -> None:
    cluster = make_cluster(hosts=1, workers=1)
    voter, worker = cluster.hosts
    data = deploy_notes(cluster, worker)
    back_up(cluster, passphrase)
    before = data.records()
    reboot(cluster, spoil_row, voter)
    follow_status(cluster, voter, passphrase)
    wait_whole(cluster, data, before)


def test_a_restore_names_the_newer_copy_of_the_second_server(
    make_cluster: Callable[..., Cluster], passphrase: str
) -> None:
    cluster = make_cluster(hosts=2)
    first, second = cluster.hosts
    data = deploy_notes(cluster, second)
    backup, before = back_up(cluster, passphrase), data.records()
    cluster.fairway("token", "create", "--name", "after-the-backup")
    reboot(cluster, spoil_row, first)
    cluster.sleep(5)
    plan = cluster.fairway("restore", backup, "--passphrase-file", passphrase, "--plan", host=first)
    assert f"run `fairway raft recover` on {second.name}" in " ".join((plan.stdout + plan.stderr).split())
    assert ["raft", "recover"] in commands_in(own_status(cluster, first)["message"])
    cluster.fairway("recover", "--yes", host=second)
    cluster.wait_steady()
    data.wait_write(second)
    assert data.records()[: len(before)] == before
    assert "after-the-backup" in cluster.fairway("token", "ls", host=first).stdout


def test_no_task_starts_beside_the_container_from_before_a_restore(single: Cluster, passphrase: str) -> None:
    data = deploy_notes(single)
    back_up(single, passphrase)
    stubborn = {"entrypoint": ["sleep", "infinity"], "init": False, "stop_grace_period": "8s"}
    single.deploy(compose("notes", {"data": {}}, **stubborn))
    host, before = data.home, data.records()
    single.judge.waive(Rule.WITHDRAWAL)  # the cluster gives up the task, as that of a removed host
    host.kill_daemon()
    overwrite(database(host))
    host.start_daemon()
    single.sleep(1)
    follow_status(single, host, passphrase)
    single.sleep(15)
    wait_whole(single, data, before)
    assert data.writers() == 3


def test_a_healthy_voter_is_not_restored_over(single: Cluster, passphrase: str) -> None:
    backup = back_up(single, passphrase)
    refused = single.fairway("restore", backup, "--passphrase-file", passphrase, "--yes", ok=False)
    assert refused.returncode == 1 and "host rm" not in refused.stderr
    assert f"rename {database(single.hosts[0]).parent}" in refused.stderr


def test_the_only_voter_goes_on_with_what_is_left_when_told_to(single: Cluster) -> None:
    data, old = deploy_notes(single), single.folder / "old.sqlite"
    host, before = data.home, data.records()
    reboot(single, lambda _: shutil.copy(database(host), old), host)
    wait_whole(single, data, before)
    single.sleep(2)
    reboot(single, lambda _: shutil.copy(old, database(host)), host)
    assert ["raft", "recover"] in commands_in(own_status(single, host)["message"])
    single.fairway("recover", "--yes")
    wait_whole(single, data, before)


def test_without_a_backup_a_new_cluster_gets_the_volumes(single: Cluster) -> None:
    data = deploy_notes(single)
    host, before = data.home, data.records()
    reboot(single, spoil_row, host)
    assert commands_in(own_status(single, host)["message"])[-2:] == [["leave", "--force"], ["init"]]
    single.fairway("leave", "--force")
    assert set_aside(host, "raft")
    single.forget_history()
    single.fairway("init", "--address", host.address)
    single.wait_steady()
    single.load_image()
    done = single.deploy(compose("notes", {"data": {}}))
    assert str(host.config.storage.volumes_folder / data.id) in done.stderr
    (adopt,) = (each for each in commands_in(done.stderr) if each[:2] == ["volume", "adopt"])
    stop_notes(single)
    single.fairway(*adopt)
    single.fairway("scale", "notes/s=1")
    wait_whole(single, Data(single, "notes/data"), before)
