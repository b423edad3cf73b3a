"""A deploy adds a mount where the task has data: they are copied into it, or named and kept."""

from __future__ import annotations

import pytest

from connection.failure import EXIT_WOULD_LOSE
from tests.simulated.data_backups.app import read, stop, write
from tests.simulated.trash.app import deploy, entries, exported, seen, wait_entries

STRICT = "--stop-on-loss"
OLD_PLACES = {
    "layer": {"named": {}},
    "anonymous": {"named": {}, "volumes": ["/data/db"]},
}


def filled(cluster, **keys):
    cluster.load_image()
    deploy(cluster, **keys)
    cluster.sleep(3)
    write(cluster, db__rows="mine", db__sub__photo="a cat")


def stopped_for_loss(cluster, **keys):
    """Returns the warnings."""
    generation = cluster.service("db/s").generation
    done = deploy(cluster, STRICT, ok=False, **keys)
    assert done.returncode == EXIT_WOULD_LOSE, done
    assert cluster.service("db/s").generation == generation
    return done.stderr


def kept_file(cluster, path, count=1):
    entry = wait_entries(cluster, count)[0]
    assert entry["reason"] == "mount added"
    cluster.fairway("trash", "restore", entry["id"], "--into", "old")
    return exported(cluster, "old", path)


@pytest.mark.parametrize("target", ["/data/db", "/data"], ids=["at", "above"])
@pytest.mark.parametrize("place", OLD_PLACES)
def test_a_new_volume_starts_with_the_data(cluster, place, target):
    filled(cluster, **OLD_PLACES[place])
    said = deploy(cluster, STRICT, volumes=[f"data:{target}"]).stderr
    assert "volume db/data starts with a copy of" in said and "no longer mounts" not in said
    assert (read(cluster, "db/rows"), read(cluster, "db/sub/photo")) == ("mine", "a cat")
    assert exported(cluster, "db/data", "/data/db/rows".removeprefix(f"{target}/"), "--live") == "mine"
    cluster.sleep(30)
    assert "@" not in cluster.fairway("why").stdout


@pytest.mark.parametrize("parent", ["/data/db", "outer:/data/db"], ids=["anonymous", "named"])
def test_a_new_volume_below_a_volume_starts_with_what_it_hides(one, parent):
    named = {"outer": {}} if ":" in parent else {}
    filled(one, named=named, volumes=[parent])
    deploy(one, STRICT, named={**named, "data": {}}, volumes=[parent, "data:/data/db/sub"])
    assert (read(one, "db/rows"), exported(one, "db/data", "photo", "--live")) == ("mine", "a cat")


def test_data_of_the_layer_beside_a_new_volume_are_named_and_kept(one):
    filled(one, named={})
    said = stopped_for_loss(one, volumes=["data:/data/db/sub"])
    assert "/data/db/rows" in said and "trash" in said
    deploy(one, volumes=["data:/data/db/sub"])
    assert (read(one, "db/rows"), read(one, "db/sub/photo")) == (None, "a cat")
    assert kept_file(one, "data/db/rows") == "mine"


def test_a_new_volume_has_the_files_of_the_new_image_below_those_of_the_task(one):
    filled(one, named={})
    one.container(one.serving("db/s")[0]).write("/www/upload", b"mine")
    one.load_image(version="2")
    deploy(one, named={"www": {}})
    assert (seen(one, "/www/index.html"), seen(one, "/www/upload")) == (b"2", b"mine")


def test_an_unwritten_anonymous_volume_does_not_hide_a_new_image(one):
    one.load_image(volumes=["/www"])
    deploy(one, named={})
    one.load_image(version="2", volumes=["/www"])
    assert "warning" not in deploy(one, STRICT, named={"www": {}}).stderr
    assert seen(one, "/www/index.html") == b"2"


@pytest.mark.parametrize("place", OLD_PLACES)
def test_a_folder_that_the_project_lacks_starts_with_the_data(one, place):
    filled(one, **OLD_PLACES[place])
    deploy(one, STRICT, named={}, volumes=["./db:/data/db"])
    assert read(one, "db/rows") == "mine"
    (one.folder / "db").mkdir()
    (one.folder / "db/rows").write_text("a developer's")
    deploy(one, named={}, volumes=["./db:/data/db"], environment={"A": "b"})
    assert (read(one, "db/rows"), read(one, "db/sub/photo")) == ("mine", "a cat")


@pytest.mark.parametrize("mount", ["./seed:/data/db", "./seed:/data:ro", "./seed/rows:/data/db/rows"])
def test_project_files_do_not_drop_the_data_of_the_layer_without_a_word(one, mount):
    filled(one, named={})
    (one.folder / "seed").mkdir()
    (one.folder / "seed/rows").write_text("an example")
    assert "/data/db/rows" in stopped_for_loss(one, named={}, volumes=[mount])
    deploy(one, named={}, volumes=[mount])
    assert kept_file(one, "data/db/rows") == "mine"


def test_project_files_do_not_hide_the_data_of_a_volume_without_a_word(one):
    filled(one, **OLD_PLACES["anonymous"])
    (one.folder / "seed").mkdir()
    (one.folder / "seed/logo").write_text("an example")
    keys = {"named": {}, "volumes": ["/data/db", "./seed:/data/db/sub"]}
    said = stopped_for_loss(one, **keys)
    assert "/data/db/sub/photo" in said and "db/s.1@data-db" in said
    deploy(one, **keys)
    assert exported(one, "db/s.1@data-db", "sub/photo", "--live") == "a cat"


def test_a_volume_that_has_data_is_not_overwritten(one):
    filled(one, volumes=["data:/other"])
    one.container(one.serving("db/s")[0]).write("/other/rows", b"other")
    assert "/data/db/rows" in stopped_for_loss(one, volumes=["data:/other", "data:/data/db"])
    deploy(one, volumes=["data:/other", "data:/data/db"])
    assert (read(one, "db/rows"), kept_file(one, "data/db/rows")) == ("other", "mine")


@pytest.mark.parametrize("keys", [{"scale": 2}, {"x-fairway": {"stateful": True}}], ids=["replicas", "stateful"])
def test_the_data_of_each_task_are_kept_where_no_single_volume_can_take_them(one, keys):
    one.load_image()
    deploy(one, named={}, **keys)
    one.sleep(3)
    for task in (tasks := one.serving("db/s")):
        one.container(task).write("/data/rows", b"mine")
    assert "/data/rows" in stopped_for_loss(one, **keys)
    deploy(one, **keys)
    assert kept_file(one, "data/rows", len(tasks)) == "mine"


def test_a_mount_that_covers_no_data_is_no_loss(one):
    filled(one, named={})
    (one.folder / "app.conf").write_text("a = 1")
    assert "trash" not in deploy(one, STRICT, named={}, volumes=["./app.conf:/etc/app.conf:ro"]).stderr


def test_a_task_without_data_leaves_nothing_in_the_trash(one):
    one.load_image()
    deploy(one, named={})
    assert "warning" not in deploy(one, STRICT).stderr
    one.sleep(30)
    assert not entries(one)


@pytest.mark.parametrize("place", OLD_PLACES)
def test_the_data_of_a_stopped_service_are_copied(one, place):
    filled(one, **OLD_PLACES[place])
    one.fairway("service", "stop", "db/s")
    one.sleep(30)
    deploy(one, STRICT)
    assert read(one, "db/rows") == "mine"


@pytest.mark.parametrize("place", OLD_PLACES)
def test_the_data_follow_the_new_volume_to_another_host(cluster, place):
    filled(cluster, **OLD_PLACES[place])
    cluster.fairway("host", "cordon", (old := cluster.host_of(cluster.serving("db/s")[0])).name)
    deploy(cluster, STRICT)
    assert read(cluster, "db/rows") == "mine" and cluster.host_of(cluster.serving("db/s")[0]) is not old


@pytest.mark.parametrize("delay_s", [0.0, 0.1, 0.5, 1.2])
def test_a_power_cut_during_the_update_loses_nothing(one, delay_s):
    filled(one, named={})
    deploy(one, "--detach")
    one.sleep(delay_s)
    one.hosts[0].cut_power()
    one.make_whole()
    assert seen(one, "/data/db/rows") == b"mine"


def test_the_data_are_copied_only_once(one):
    filled(one, **OLD_PLACES["anonymous"])
    deploy(one, volumes=["data:/data/db/"])
    one.sleep(10)
    folder = one.container(one.serving("db/s")[0])._mounted("/data/db")
    stop(one)
    for path in sorted(folder.rglob("*"), reverse=True):
        path.rmdir() if path.is_dir() else path.unlink()
    one.fairway("scale", "db/s=1")
    assert read(one, "db/rows") is None


def test_a_renewal_asks_for_an_empty_volume(one):
    filled(one, **OLD_PLACES["anonymous"])
    deploy(one, "--renew-anon-volumes")
    assert read(one, "db/rows") is None
