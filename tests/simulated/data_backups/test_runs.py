"""Backups of volumes: schedules, retention, faults, restores, and who may have them."""

from __future__ import annotations

from collections.abc import Callable
from copy import deepcopy
from typing import Any

import pytest
import trio

from daemon.operations.backup.data import plan as runs_plan
from storage.errors import NoSpace
from tests.simulated.access.accounts import add_account, add_tenant, grant
from tests.simulated.alerts import Watch
from tests.simulated.backups import PASSWORD, access, add_target
from tests.simulated.data_backups.app import EACH_MINUTE, database, deployed, read, refused, status, stop
from tests.simulated.volumes import Data, compose, image, stored_volumes
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.containerd.images import IMAGE, write_archive
from tests.simulated.world.machine import SimulatedMachine
from tests.simulated.world.restic import FakeRepository


def test_a_restore_overwrites_only_when_told_and_a_broken_one_changes_nothing(one: Cluster) -> None:
    stored, data = add_target(one), deployed(one)
    assert "live copy" in one.fairway("volume", "backup", "db/data").stdout
    then = len(data.records())
    one.sleep(11)
    assert "in use by db/s" in refused(one, "volume", "restore", "db/data", "--replace")
    one.fairway("volume", "restore", "db/data", "--as", "old")
    assert 0 < len(old := Data(one, "old").records()) <= then
    stop(one)
    newest = data.records()
    assert "use --replace" in refused(one, "volume", "restore", "db/data")
    assert "from that time or before" in refused(one, "volume", "restore", "db/data", "--at", "1h")
    one.simulation.later(1, lambda: setattr(stored, "failure", "restic: connection reset"))
    assert "connection reset" in refused(one, "volume", "restore", "db/data", "--replace")
    assert data.records() == newest and not status(data).awaited
    stored.failure = ""
    one.fairway("volume", "restore", "db/data", "--replace")
    assert data.records() == old
    one.fairway("rm", "db", "--volumes", "--yes")
    one.wait_stored(lambda: "db/data" not in stored_volumes(one), "the volume is gone")
    one.fairway("volume", "restore", "db/data")
    assert Data(one, "db/data").records() == old


@pytest.mark.release
def test_retention_follows_a_volume_and_leaves_all_else_alone(cluster: Cluster, nothing_is_recent: None) -> None:
    stored, data = add_target(cluster), deployed(cluster, EACH_MINUTE, image("btrfs"))
    cluster.wait_stored(lambda: status(data).HasField("good"), "the schedule makes a backup", 70)
    foreign, files = stored.snapshots[status(data).good.snapshot.id]
    assert foreign.kind == "snapshot"
    for number, change in enumerate(({"cluster_id": "other"}, {"series": "other"})):
        other = type(foreign)(**{"volume": "x", "cluster_id": foreign.cluster_id, "series": foreign.series, **change})
        other.id = f"foreign-{number}"
        stored.snapshots = {other.id: (other, files), **stored.snapshots}
    stored.transfer_s = 600
    cluster.wait_stored(lambda: status(data).run.node_id, "the schedule begins a backup", 70)
    stored.transfer_s = 2
    assert cluster.fairway("volume", "move", "db/data", data.other().name) and not status(data).failure
    cluster.poll(lambda: stored.made == 3 and stored.prunes, "two more are made, and one is pruned", 200, every_s=1)
    assert len(stored.of("db/data")) == len(stored.of("x")) == 2 and foreign.id not in stored.snapshots
    assert not data.volume.snapshots


@pytest.mark.release
def test_a_backup_outlasts_its_leader_and_a_power_cut_raises_an_alert(cluster: Cluster) -> None:
    stored, watch = add_target(cluster), Watch(cluster)
    data = deployed(cluster, EACH_MINUTE | {"schedule": "0 3 1 1 *"}, on=cluster.followers()[0])
    stored.transfer_s = 10
    leader = cluster.leader()
    cluster.simulation.later(2, leader.kill_daemon)
    cluster.fairway("volume", "backup", "db/data", host=data.home)
    assert stored.made == 1
    cluster.make_whole()
    cluster.fairway("volume", "backup", "db/data", "--detach")
    cluster.sleep(2)
    data.home.cut_power()
    watch.fires("backup-failed", "db/data")
    cluster.make_whole()
    cluster.poll(lambda: stored.made == 2 and not status(data).failure, "it is tried again", 300, every_s=1)


def test_commands_run_around_a_backup_whatever_happens(one: Cluster) -> None:
    stored = add_target(one)
    data = deployed(one, backup={"to": "offsite"})
    hooks = {"before": "touch /tmp/frozen", "after": "rm /tmp/frozen"}
    (task,) = one.serving("db/s")

    def use(**more: str) -> None:
        volumes = {"data": {"x-fairway": {"backup": {"to": "offsite"}}}}
        one.deploy(compose("db", volumes, **{"x-fairway": {"backup": hooks | more}}), "--settle", "0s")

    def frozen() -> bool:
        return one.container(task).read("/tmp/frozen") is not None

    use(dump="sh -c 'echo half; exit 3'", load="true")
    assert "the dump command ended with exit code 3" in refused(one, "volume", "backup", "db/data")
    use(dump="sh -c 'echo ERROR: no role >&2; echo Command was: x >&2; exit 1'", load="true")
    assert "exit code 1: ERROR: no role" in refused(one, "volume", "backup", "db/data")
    use(dump="true", load="true")
    assert "printed nothing" in refused(one, "volume", "backup", "db/data")
    assert not stored.made and not frozen()
    use(dump="echo whole", load="true")
    one.fairway("volume", "backup", "db/data")
    assert "before it had read the whole backup" in refused(
        one, "volume", "restore", "db/data", "--replace", "--in-place"
    )
    use()
    stored.transfer_s = 600
    for interrupt in (lambda: one.fairway("volume", "backup", "db/data", "--cancel"), data.home.kill_daemon):
        one.fairway("volume", "backup", "db/data", "--detach")
        one.sleep(2)
        assert frozen()
        interrupt()
        one.make_whole()
        one.wait_stored(lambda: not status(data).HasField("run"), "it has ended")
        one.sleep(1)
        assert not frozen()
    assert "interrupted" in status(data).failure and len(stored.of("db/data")) == 1
    assert [each.meta.id for each in one.serving("db/s")] == [task.meta.id]


def test_a_backup_waits_for_a_lock_and_refuses_a_volume_that_has_become_empty(one: Cluster) -> None:
    stored, data = add_target(one), deployed(one, EACH_MINUTE)
    stop(one)
    stored.locked = True
    one.simulation.later(5, lambda: setattr(stored, "locked", False))
    one.fairway("volume", "backup", "db/data")
    made = stored.made
    (data.home.config.storage.volumes_folder / data.id / "data" / "records").unlink()
    one.wait_stored(lambda: "is empty" in status(data).failure, "the schedule refuses", 70)
    assert stored.made == made


@pytest.mark.parametrize(
    "volume", [pytest.param({}, marks=pytest.mark.release), image("btrfs", copies=1)], ids=["folder", "copies"]
)
def test_after_a_disaster_nothing_starts_empty_and_everything_comes_back(cluster: Cluster, volume: Any) -> None:
    stored, data = add_target(cluster), deployed(cluster, EACH_MINUTE, volume, stateful=True)
    cluster.fairway("scale", "db/s=2")
    cluster.deploy(compose("bare", {"data": {}}), "--settle", "0s")
    cluster.fairway("backup", "cluster", "--to", "offsite")
    cluster.fairway("volume", "backup", "db/data")
    first, old = data.records()[0], list(cluster.hosts)
    assert PASSWORD.encode() not in b"".join(each for _, files in stored.snapshots.values() for each in files.values())
    for host in old:
        host.cut_power()
    before, fresh = set(stored.snapshots), cluster.new_host()
    cluster.sleep(1)
    cluster.fairway("restore", *access(cluster), "--yes", host=fresh)
    assert "may be on host-1" in refused(cluster, "volume", "restore", "db/data.1")
    for host in old:
        cluster.fairway("node", "rm", "--force", host.name)
    cluster.sleep(0 if volume else 70)  # at once, the leases of volumes with copies have not run out
    assert not fresh.disks.written and set(stored.snapshots) == before
    done = cluster.fairway("volume", "restore", "--all", ok=False)
    assert "fairway volume reset bare/data" in done.stderr and done.stdout.count("Restored db/data.") == 2
    assert done.stderr.count("\n") == 1
    cluster.wait_serving("db/s", 2)
    assert data.records()[0] == first and not cluster.serving("bare/s")
    cluster.fairway("volume", "reset", "bare/data")
    cluster.wait_serving("bare/s", 1)
    for _ in range(3):
        cluster.fairway("volume", "backup", "db/data.1")
    cluster.sleep(1)
    assert before <= set(stored.snapshots), "the cluster that made them may still exist"


def test_the_volumes_of_a_global_service_come_back_on_new_hosts(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=2)
    add_target(cluster)
    database(cluster, service={"deploy": {"mode": "global"}})
    for task in cluster.serving("db/s"):
        cluster.container(task).write("/data/rows", b"of %d" % task.slot)
    cluster.fairway("volume", "backup", "db/data")
    cluster.fairway("backup", "cluster", "--to", "offsite")
    for host in cluster.hosts:
        host.cut_power()
    fresh = cluster.new_host()
    cluster.sleep(1)
    cluster.fairway("restore", *access(cluster), "--name", "host-1", "--yes", host=fresh)
    cluster.hosts[:], fresh.name = [fresh], "host-1"
    cluster.fairway("node", "rm", "--force", "host-2")
    said = refused(cluster, "volume", "restore", "--all")
    assert "(db/data.1 on host-1) with `fairway volume restore db/data.2 --as db/data.NUMBER --replace`" in said
    assert read(cluster, "rows") == "of 1"
    cluster.fairway("volume", "restore", "db/data.2", "--as", "db/data.1", "--replace")
    assert read(cluster, "rows") == "of 2"
    cluster.fairway("volume", "rm", "db/data.2")


@pytest.mark.release
def test_a_volume_whose_host_is_removed_waits_and_a_reset_keeps_its_backups(
    cluster: Cluster, nothing_is_recent: None
) -> None:
    stored, data = add_target(cluster), deployed(cluster, EACH_MINUTE | {"keep": {"last": 1}})
    cluster.wait_stored(lambda: status(data).HasField("good"), "the schedule makes a backup", 70)
    good, home = status(data).good.snapshot.id, data.home
    home.cut_power()
    cluster.sleep(10)
    assert "volume restore --all" in cluster.fairway("node", "rm", "--force", home.name).stdout
    cluster.sleep(10)
    assert not cluster.serving("db/s") and "fairway volume restore db/data" in cluster.fairway("ps").stdout
    cluster.fairway("volume", "reset", "db/data")
    cluster.wait_serving("db/s", 1)
    cluster.poll(lambda: stored.made == 3 and len(stored.snapshots) == 2, "a new one is forgotten", 200, every_s=1)
    assert good in stored.snapshots


def test_tenants_reach_only_their_own_backups(one: Cluster) -> None:
    for tenant in ("red", "blue"):
        add_tenant(one, tenant)
    add_target(one)
    add_target(one, "shared", "--for-tenant", "red", "--for-tenant", "blue")
    one.fairway("image", "load", str(write_archive(one.folder / "image.tar", IMAGE, "red")), "--tenant", "red")
    red, blue = (add_account(one, each, grant("admin", each)) for each in ("red", "blue"))
    other_app = add_account(one, "other", grant("admin", "red", "other"))

    def app(target: str) -> str:
        return compose("db", {"data": {"x-fairway": {"backup": {"to": target}}}})

    assert "no backup target 'offsite' for tenant red" in one.deploy(app("offsite"), "--tenant", "red", ok=False).stderr
    one.deploy(app("shared"), "--tenant", "red", "--settle", "0s")
    red.fairway("volume", "backup", "db/data")
    (snapshot,) = red.json("volume", "backups", "db/data")
    assert blue.json("volume", "backups", "db/data", "--from", "shared") == []
    for holder, arguments in (
        (blue, ("volume", "restore", "db/data", "--from", "shared", "--backup", snapshot["id"])),
        (other_app, ("volume", "restore", "db/data", "--from", "shared", "--as", "other/data")),
        (red, ("volume", "backups", "db/data", "--cluster", "simulated")),
        (red, ("backup", "ls", "shared")),
        (red, ("backup", "target", "create", "own", *access(one, "own"))),
    ):
        assert holder.fairway(*arguments, ok=False).returncode == 1, arguments
    assert [*stored_volumes(one)] == ["db/data"]
    assert "is used by" in refused(one, "backup", "target", "rm", "shared")
    assert PASSWORD not in one.fairway("backup", "target", "ls", "-o", "json").stdout + one.fairway("audit").stdout


def test_a_recovery_uses_the_location_that_it_was_given(one: Cluster) -> None:
    stored, _ = add_target(one), deployed(one)
    one.fairway("volume", "backup", "db/data")
    one.fairway("backup", "cluster", "--to", "offsite")
    made = stored.made
    add_target(one, "offsite", "--replace")
    one.poll(lambda: stored.made == made + 1, "a change of the target backs up the state")
    one.links.repositories["/copy"] = deepcopy(stored)
    stored.failure = "restic: the access key does not exist"
    old, fresh = one.hosts[0], one.new_host()
    old.cut_power()
    one.sleep(1)
    one.fairway("restore", *access(one, "copy"), "--yes", host=fresh)
    one.fairway("node", "rm", "--force", old.name)
    one.wait_steady()
    assert "Restored db/data" in one.fairway("volume", "restore", "--all").stdout


def test_a_slow_target_holds_up_no_other(one: Cluster) -> None:
    slow, _ = add_target(one), add_target(one, "nas")
    one.load_image()
    volumes = {name: {"x-fairway": {"backup": {"to": "offsite"}}} for name in ("data", "more", "most")}
    one.deploy(compose("db", volumes), "--settle", "0s")
    slow.transfer_s = 600
    for name in ("data", "more"):
        one.fairway("volume", "backup", f"db/{name}", "--detach")
    one.fairway("volume", "backup", "db/most", "--to", "nas")
    assert not slow.made


def test_nor_do_its_volumes_take_all_places_of_the_schedules(one: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runs_plan, "RUNS_MAX", 2)
    monkeypatch.setattr(runs_plan, "RUNS_OF_SHARE_MAX", 1)
    add_target(one).transfer_s = 3000
    nas, goals = add_target(one, "nas"), {"data": "offsite", "more": "offsite", "most": "nas"}
    one.load_image()
    volumes = {name: {"x-fairway": {"backup": {**EACH_MINUTE, "to": to}}} for name, to in goals.items()}
    one.deploy(compose("db", volumes), "--settle", "0s")
    one.poll(lambda: nas.made >= 2, "the other target gets its backups", 150, every_s=1)


def test_restores_do_not_count_against_the_limit_of_imports(one: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    stored, _ = add_target(one), deployed(one)
    one.fairway("volume", "backup", "db/data")
    monkeypatch.setattr("daemon.agent.volumes.importing.IMPORTS_MAX", 1)
    stored.transfer_s = 20
    one.fairway("volume", "restore", "db/data", "--as", "first", "--detach")
    one.fairway("volume", "restore", "db/data", "--as", "second")


def test_loading_a_dump_needs_what_exec_needs(one: Cluster) -> None:
    add_target(one)
    one.load_image()
    one.fairway("allow", "host-ipc", "mon/s")
    for app, more in (("mon", {"ipc": "host"}), ("own", {})):
        keys = {"x-fairway": {"backup": {"dump": "echo input", "load": "true"}}, **more}
        one.deploy(compose(app, {"data": {"x-fairway": {"backup": {"to": "offsite"}}}}, **keys), "--settle", "0s")
    anna = add_account(one, "anna", grant("developer", "default"))
    anna.fairway("volume", "backup", "own/data")
    done = anna.fairway("volume", "restore", "own/data", "--as", "mon/data", "--replace", ok=False)
    assert "may not load a dump into mon/s" in done.stderr


def test_a_restore_does_not_wait_for_a_verification(one: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    add_target(one), deployed(one)
    one.fairway("volume", "backup", "db/data")
    monkeypatch.setattr(FakeRepository, "check", lambda *_: trio.sleep(300))
    verification = one.start("backup", "verify", "--from", "offsite")
    one.sleep(5)
    one.fairway("volume", "restore", "db/data", "--as", "old")
    assert not verification.done
    verification.interrupt()


def test_a_load_may_end_before_restic_does(one: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    async def dump(*arguments: Any) -> None:
        await real_dump(*arguments)
        await trio.sleep(5)

    real_dump = FakeRepository.dump
    monkeypatch.setattr(FakeRepository, "dump", dump)
    add_target(one), deployed(one, backup={"to": "offsite"})
    hooks = {"dump": "echo whole", "load": "sh -c 'sleep 1 || cat '"}  # with `cat`, the simulation takes the input
    one.deploy(compose("db", {"data": {}}, **{"x-fairway": {"backup": hooks}}), "--settle", "0s")
    one.fairway("volume", "backup", "db/data", "--to", "offsite")
    one.fairway("volume", "restore", "db/data", "--replace", "--in-place")


def test_a_target_is_tried_before_any_command_runs(one: Cluster) -> None:
    one.fairway("backup", "target", "create", "offsite", "--repository=s3:s3.example.test/backups", access(one)[1])
    deployed(one)
    keys = {"x-fairway": {"backup": {"before": "touch /tmp/frozen"}}}
    one.deploy(compose("db", {"data": {"x-fairway": {"backup": {"to": "offsite"}}}}, **keys), "--settle", "0s")
    watch = Watch(one)
    one.links.repositories["s3:s3.example.test/backups"].failure = "the repository has not answered for 60 s"
    assert "has not answered" in refused(one, "volume", "backup", "db/data")
    assert one.container(one.serving("db/s")[0]).read("/tmp/frozen") is None
    watch.fires("backup-failed", "db/data")


def test_a_restore_without_room_names_the_way_on(one: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    async def restore(*_: Any) -> None:
        raise NoSpace("no space is left for the backup")

    add_target(one), deployed(one, volume=image("btrfs"))
    one.fairway("volume", "backup", "db/data")
    stop(one)
    monkeypatch.setattr(FakeRepository, "restore", restore)
    said = refused(one, "volume", "restore", "db/data", "--replace")
    assert "`fairway volume grow db/data SIZE`" in said and "room for both" in said


def test_a_restore_grows_a_small_volume_before_the_download(one: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    async def store(*arguments: Any) -> Any:
        result = await real_store(*arguments)
        result.bytes = data.volume.storage.size_bytes * 2 // 3
        arguments[0]._stored.snapshots[result.snapshot.id][0].bytes = result.bytes
        return result

    real_store = FakeRepository._store
    monkeypatch.setattr(FakeRepository, "_store", store)
    add_target(one)
    data = deployed(one, volume=image("btrfs"))
    one.fairway("volume", "backup", "db/data")
    stop(one)
    data.home.disks.filled_bytes[data.id] = 200 << 20
    assert "has grown from" in one.fairway("volume", "restore", "db/data", "--replace").stderr
    assert data.volume.size_bytes > 400 << 20


def test_a_host_gets_only_the_keys_of_the_target_that_it_writes_to(
    make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster, given = make_cluster(hosts=1, workers=1), []
    worker, opened = cluster.hosts[1], SimulatedMachine.repository

    def repository(machine: SimulatedMachine, access: Any) -> FakeRepository:
        if machine._host is worker and access.password:
            given.append((access.repository, access.password))
        return opened(machine, access)

    monkeypatch.setattr(SimulatedMachine, "repository", repository)
    worker.kill_daemon(), worker.start_daemon()
    cluster.wait_steady()
    own, _ = add_target(cluster), add_target(cluster, "other")
    deployed(cluster, on=worker)
    cluster.fairway("volume", "backup", "db/data")
    ((location, password),) = {*given}
    assert location == "/offsite" and password in own.passwords and password != PASSWORD
