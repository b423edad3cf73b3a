"""A deploy takes no data from a writable folder of the project."""

from __future__ import annotations

import json

import pytest

from connection.failure import EXIT_WOULD_LOSE
from proto.objects_pb2 import Volume
from proto.shipped_pb2 import CheckShippedRequest
from tests.simulated.lifecycle.app import service
from tests.simulated.project_folders.copies import Copy, sqlite_file, write

UPLOADS = {"uploads/.gitkeep": "", "uploads/old.jpg": "photo"}
POSTGRES = {"PG_VERSION": "15\n", "global/pg_control": "first", "base/5/products": "all", "base/5/customers": "all"}
SEED = {"x-fairway": {"mounts": {"/data": "seed"}}}


def within(folder: str, files: dict) -> dict:
    return {f"{folder}/{name}": content for name, content in files.items()}


def task_id(copy: Copy, name: str = "web") -> str:
    return copy.container(name).id


@pytest.mark.parametrize("app_writes", [False, True])
def test_a_deploy_from_a_clone_leaves_the_uploads(laptop, app_writes):
    laptop.compose("./uploads:/uploads").write(UPLOADS).commit("uploads/.gitkeep").deploy()
    write(laptop.mounted("/uploads"), {"new.jpg": "upload"} if app_writes else {})
    before, task = laptop.seen("/uploads"), task_id(laptop)
    said = laptop.clone().deploy("--stop-on-loss").stderr
    assert laptop.seen("/uploads") == before and before["old.jpg"] == b"photo"
    assert ("differ in old.jpg" if app_writes else "`fairway exec shop/web -- rm /uploads/old.jpg`") in said
    assert task_id(laptop) == task, "nothing has changed for it"


def test_without_git_a_removal_is_a_loss_and_goes_through_the_trash(laptop):
    laptop.compose("./uploads:/uploads").write(UPLOADS).deploy()
    laptop.write({"uploads/old.jpg": None})
    (loss,) = json.loads(laptop.run("plan", "-o", "json").stdout)["losses"]
    assert "removes old.jpg" in loss["message"] and (loss["service"], loss["name"]) == ("web", "/uploads")
    stopped = laptop.deploy("--stop-on-loss", ok=False)
    assert stopped.returncode == EXIT_WOULD_LOSE and "removes old.jpg" in stopped.stderr
    assert "old.jpg" in laptop.seen("/uploads")
    done = laptop.deploy()
    assert "old.jpg" not in laptop.seen("/uploads")
    assert "shop/folder.uploads (some files)" in laptop.cluster.fairway("trash", "ls").stdout
    write(laptop.mounted("/uploads"), {"new.jpg": "upload"})
    laptop.undo(done)
    assert laptop.seen("/uploads") == {".gitkeep": b"", "old.jpg": b"photo", "new.jpg": b"upload"}


def test_what_a_restore_of_files_overwrites_goes_to_the_trash_too(laptop):
    laptop.compose("./data:/data").write({"data/sub/page": "one"}).deploy()
    done = laptop.write({"data/sub/page": "two"}).deploy()
    write(laptop.mounted("/data"), {"sub/page": "the app's", "sub/other": "stays"})
    restored = laptop.undo(done)
    assert laptop.seen("/data") == {"sub/page": b"one", "sub/other": b"stays"}
    laptop.undo(restored)
    assert laptop.seen("/data") == {"sub/page": b"the app's", "sub/other": b"stays"}


@pytest.mark.parametrize("how", ["without Git", "ignored", "tracked", "seed"])
def test_a_local_database_folder_is_not_merged_into_the_one_in_use(laptop, how):
    laptop.compose("./data:/data", **(SEED if how == "seed" else {})).write(within("data", POSTGRES))
    if how in ("ignored", "tracked"):
        laptop.commit(*["data"] * (how == "tracked"))
    laptop.deploy()
    write(laptop.mounted("/data"), {"global/pg_control": "running"})
    before, task = laptop.seen("/data"), task_id(laptop)
    changes = {"global/pg_control": "local", "base/5/products": "", "base/5/customers": None, "base/6/new": "x"}
    laptop.write(within("data", changes))
    if how == "tracked":
        laptop.commit()
    assert "./data and volume folder.data differ in " in laptop.deploy("--stop-on-loss").stderr
    assert laptop.seen("/data") == before
    assert task_id(laptop) == task


@pytest.mark.parametrize("how", ["without Git", "tracked", "seed"])
def test_a_local_write_ahead_log_does_not_reach_the_database_in_use(laptop, how):
    laptop.compose("./data:/data", **(SEED if how == "seed" else {})).write({"data/.gitkeep": ""}).deploy()
    write(laptop.mounted("/data"), database := {"app.db": sqlite_file("order-1")})
    laptop.write({"data/app.db": sqlite_file(), "data/app.db-wal": "my-test", "data/app.db-shm": "index"})
    if how == "tracked":
        laptop.commit("data")
    assert "differ in app.db" in laptop.deploy("--stop-on-loss").stderr
    assert laptop.seen("/data") == {".gitkeep": b"", **database}


def test_the_host_decides_when_it_applies_the_change(laptop):
    """Redis writes its dump only as it stops, which is after the deploy has asked."""
    script = "trap 'echo saved >/data/dump; exit' TERM; sleep 1000 & wait"
    laptop.compose("./data:/data", entrypoint=["sh", "-c", script]).write({"data/settings": "one"}).deploy()
    said = laptop.write({"data/settings": "two", "data/more": "local"}).deploy().stderr
    assert laptop.seen("/data") == {"dump": b"saved\n", "settings": b"one"}
    assert "./data and volume folder.data differ in more, settings" in said


def test_the_host_remembers_that_the_app_has_written(laptop):
    laptop.compose("./data:/data").write({"data/settings": "one"}).deploy()
    write(laptop.mounted("/data"), {"log": "line"})
    laptop.write({"data/settings": "two"}).deploy()
    write(laptop.mounted("/data"), {"log": None})
    laptop.cluster.hosts[0].cut_power()
    laptop.cluster.make_whole()
    laptop.deploy()
    assert laptop.seen("/data") == {"settings": b"one"}


@pytest.mark.parametrize(("mount", "name"), [("./data:/data", "data/rows"), ("./app.db:/data/app.db", "app.db")])
def test_a_clone_without_the_path_changes_nothing(laptop, mount, name):
    laptop.compose(mount).write({name: "rows"}).commit().deploy()
    task = task_id(laptop)
    laptop.clone().deploy("--stop-on-loss")
    assert task_id(laptop) == task
    assert laptop.container().read(f"/data/{name.removeprefix('data/')}") == b"rows"


def test_a_volume_with_files_that_the_last_deploy_lacked_is_not_recreated_from_it(make_cluster):
    cluster = make_cluster(hosts=3)
    cluster.simulation.client_programs.add("git")
    cluster.load_image()
    laptop = Copy(cluster, cluster.folder / "laptop").compose("./uploads:/uploads")
    laptop.write(UPLOADS).commit("uploads/.gitkeep").deploy()
    laptop.write({"uploads/README": "text"}).commit("uploads/README").clone().deploy()
    cluster.sleep(20)
    (host := laptop.container().host).cut_power()
    cluster.sleep(300)
    assert not cluster.serving("shop/web"), "it waits for its data"
    cluster.make_whole()
    assert laptop.container().host is host and "old.jpg" in laptop.seen("/uploads")


def test_an_uncommitted_version_is_a_loss_until_git_has_it(laptop):
    laptop.compose("./conf:/conf").write({"conf/app.ini": "one"}).commit("conf").deploy()
    clone = laptop.clone()
    laptop.write({"conf/app.ini": "hotfix"}).deploy("--stop-on-loss")
    assert "replaces app.ini" in clone.deploy("--stop-on-loss", ok=False).stderr
    laptop.commit().write({"conf/app.ini": "three"}).deploy("--stop-on-loss")


def test_a_file_that_git_was_told_to_overlook_is_not_taken_for_committed(laptop):
    laptop.compose("./conf:/conf").write({"conf/app.ini": "example"}).commit("conf")
    laptop.git("update-index", "--skip-worktree", "conf/app.ini")
    laptop.write({"conf/app.ini": "real"}).deploy()
    assert laptop.clone().deploy("--stop-on-loss", ok=False).returncode == EXIT_WOULD_LOSE


def test_a_repository_within_the_data_is_data(laptop):
    laptop.compose("./data:/data").write({"data/.gitkeep": ""}).commit("data")
    Copy(laptop.cluster, laptop.folder / "data/wiki").write({"compose.yaml": "", "page": "text"}).commit("page")
    laptop.deploy()
    laptop.clone().deploy("--stop-on-loss")
    assert laptop.seen("/data")["wiki/page"] == b"text"


def test_where_git_fails_nothing_is_removed_and_what_it_tracked_follows(laptop):
    laptop.compose("./data:/data").write({"data/code": "one", "data/photo": "x"}).commit("data/code").deploy()
    write(laptop.mounted("/data"), {"log": "line"})
    said = laptop.write({".git/index": "damaged", "data/code": "two", "data/photo": None}).deploy().stderr
    assert "Git does not say which files of ./data it tracks" in said
    assert laptop.seen("/data") == {"code": b"two", "photo": b"x", "log": b"line"}


def test_a_deploy_of_one_service_uses_the_same_volume(laptop):
    laptop.compose(".:/app", others={"db": service(volumes=["./pgdata:/data"])}).write(
        within("pgdata", POSTGRES)
    ).deploy()
    write(laptop.mounted("/data", "db"), {"base/5/orders": "new"})
    laptop.deploy("db", "--stop-on-loss")
    assert laptop.seen("/data", "db")["base/5/orders"] == b"new"


def test_the_volumes_of_slots_are_compared_too(laptop):
    laptop.compose("./data:/data", **{"x-fairway": {"stateful": True}}).write({"data/a": "1", "data/b": "1"}).deploy()
    assert "removes b" in laptop.write({"data/b": None}).deploy("--stop-on-loss", ok=False).stderr


def test_a_host_that_does_not_answer_may_lose_files(make_cluster):
    cluster = make_cluster(hosts=1, workers=1)
    cluster.load_image()
    placement = {"placement": {"constraints": ["node.role == worker"]}}
    laptop = Copy(cluster, cluster.folder / "laptop").compose("./data:/data", deploy=placement)
    laptop.write({"data/a": "1", "data/b": "1"}).deploy()
    cluster.hosts[1].kill_daemon()
    stopped = laptop.write({"data/b": None}).deploy("--stop-on-loss", ok=False)
    assert stopped.returncode == EXIT_WOULD_LOSE and "cannot be compared now" in stopped.stderr
    cluster.make_whole()


def test_a_volume_that_has_moved_is_compared_and_has_a_trash(laptop):
    laptop.compose("./data:/data").write({"data/a": "1", "data/b": "1"}).deploy()
    other = laptop.cluster.add_host(worker=True)
    laptop.cluster.wait_steady()
    laptop.cluster.fairway("volume", "move", "shop/folder.data", other.name)
    laptop.container()
    done = laptop.write({"data/b": None}).deploy()
    assert "removes b" in done.stderr and laptop.seen("/data") == {"a": b"1"}
    laptop.undo(done)
    assert laptop.seen("/data") == {"a": b"1", "b": b"1"}


def test_a_database_that_the_app_has_not_opened_yet_is_replaced_whole(laptop):
    laptop.compose("./data:/data").write(
        {"data/app.db": sqlite_file("one"), "data/app.db-wal": "log"}
    ).commit().deploy()
    said = laptop.write({"data/app.db": sqlite_file("two"), "data/app.db-wal": None}).deploy().stderr
    assert "replaces app.db and removes app.db-wal" in said and laptop.seen("/data") == {"app.db": sqlite_file("two")}


def test_a_clone_is_not_advised_to_remove_the_apps_files(laptop):
    laptop.compose("./uploads:/uploads").write(UPLOADS).commit("uploads/.gitkeep").deploy()
    write(laptop.mounted("/uploads"), {"new.jpg": "upload"})
    assert "seed" not in laptop.clone().deploy().stderr


@pytest.mark.parametrize("moved", ["./files/uploads:/uploads", "uploads:/uploads", "./uploads:/uploads:ro"])
def test_data_that_only_a_deploy_has_brought_count_when_their_mount_changes(laptop, moved):
    laptop.compose("./uploads:/uploads").write(UPLOADS).commit("uploads/.gitkeep").deploy()
    laptop.cluster.sleep(20)
    clone = laptop.clone().write({"files/uploads/.gitkeep": ""}).compose(moved, named={"uploads": {}})
    stopped = clone.deploy("--stop-on-loss", ok=False)
    assert stopped.returncode == EXIT_WOULD_LOSE and "changes from volume shop/folder.uploads" in stopped.stderr


@pytest.mark.parametrize("is_tracked", [False, True])
def test_a_folder_may_move_if_the_deploy_or_git_has_its_files(laptop, is_tracked):
    laptop.compose("./conf:/conf").write({"conf/app.ini": "one"}).commit(*["conf"] * is_tracked).deploy()
    laptop.cluster.sleep(20)
    laptop.write({"conf/app.ini": None, "etc/app.ini": "two" if is_tracked else "one"}).compose("./etc:/conf")
    laptop.deploy("--stop-on-loss")


@pytest.mark.parametrize("was_writable", [False, True])
def test_a_read_only_folder_that_is_missing_here_is_a_loss(laptop, was_writable):
    if was_writable:
        laptop.compose("./dist:/www").write({"dist/index.html": "first"}).deploy()
    laptop.compose("./dist:/www:ro").write({"dist/index.html": "built"}).commit().deploy()
    stopped = laptop.clone().deploy("--stop-on-loss", ok=False)
    assert stopped.returncode == EXIT_WOULD_LOSE and "./dist is missing or empty here" in stopped.stderr


def test_a_part_of_a_volume_is_not_to_be_copied_with_the_whole(laptop):
    laptop.compose(".:/app", "./uploads:/uploads").write(UPLOADS).commit("uploads/.gitkeep").deploy()
    write(laptop.mounted("/uploads"), {"new.jpg": "upload"})
    laptop.cluster.sleep(20)
    said = laptop.compose("uploads:/uploads", named={"uploads": {}}).deploy("--stop-on-loss", ok=False).stderr
    assert "/uploads changes from uploads in volume" in said and "volume import" not in said


def test_a_volume_that_is_being_removed_does_not_count_as_filled(laptop):
    laptop.compose("./uploads:/uploads").write(UPLOADS).commit("uploads/.gitkeep").deploy()
    cluster = laptop.cluster
    write(laptop.mounted("/uploads"), {"new.jpg": "upload"})
    removal = cluster.start("rm", "shop", "--volumes", "--yes")
    cluster.wait(lambda: any(volume.removing for volume in cluster.store.table(Volume)), "the removal begins")
    assert not cluster.call(cluster.control().CheckShipped, CheckShippedRequest(app="shop")).volumes
    assert removal.result().returncode == 0


def test_a_file_that_was_committed_after_its_deploy_is_no_loss_for_a_shallow_clone(laptop):
    laptop.compose("./site:/site").write({"site/a": "1", "site/b": "1"}).commit("site").deploy()
    laptop.write({"site/b": "2"}).deploy()
    laptop.commit().deploy()
    laptop.write({"site/b": None}).commit().clone("--depth=1").deploy("--stop-on-loss")
    assert laptop.seen("/site") == {"a": b"1"}


def test_a_file_that_stays_is_named_by_a_repeated_deploy_too(laptop):
    laptop.compose("./site:/site").write({"site/a": "1", "site/b": "1"}).commit("site/a").deploy()
    laptop.write({"site/a": "2", "site/b": None})
    assert all("keeps b, which ./site lacks" in laptop.deploy().stderr for _ in range(2))


def test_no_advice_sends_a_local_database(laptop):
    laptop.compose("./data:/data").write({"data/.gitkeep": ""}).commit("data").deploy()
    write(laptop.mounted("/data"), {"a.db": sqlite_file("production")})
    said = laptop.write({"data/a.db": sqlite_file("local")}).deploy().stderr
    assert "its database is left alone" in said and "fairway cp" not in said and "seed" not in said
