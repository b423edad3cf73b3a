"""Project folders after their disk, or the only host, is lost."""

from __future__ import annotations

import re
import shutil

from proto.objects_pb2 import Volume
from tests.simulated.backups import access, add_target
from tests.simulated.project_folders.copies import Copy, write

FILES = {"data/rows": "laptop", "uploads/a.jpg": "laptop"}


def lose_volumes(copy: Copy) -> None:
    """Empties the only host's pool while it is off."""
    (host,) = copy.cluster.hosts
    host.cut_power()
    for volume_id in host.disks.stored():
        shutil.rmtree(host.disks.pools["default"] / volume_id)
    host.power_on()
    copy.cluster.poll(lambda: "data are missing" in copy.cluster.fairway("ps", ok=False).stdout, "the task waits")


def test_files_that_a_restored_cluster_only_knows_of_are_sent_again(laptop):
    cluster = laptop.cluster
    add_target(cluster)
    laptop.compose("./conf:/conf:ro").write({"conf/a.conf": "1"}).deploy()
    cluster.fairway("rm", "shop", "--yes")
    cluster.fairway("backup", "cluster", "--to", "offsite")
    cluster.hosts[0].cut_power()
    fresh = cluster.new_host()
    cluster.sleep(1)
    cluster.fairway("restore", *access(cluster), "--name", "host-1", "--yes", host=fresh)
    cluster.hosts[:], fresh.name = [fresh], "host-1"
    cluster.load_image()
    laptop.deploy()
    assert laptop.seen("/conf") == {"a.conf": b"1"}


def test_a_restore_does_not_wait_for_a_task_that_lacks_another_volume(laptop):
    cluster = laptop.cluster
    add_target(cluster)
    laptop.compose("./data:/data", "./uploads:/uploads").write(FILES).deploy()
    for target in ("/data", "/uploads"):
        write(laptop.mounted(target), {"new": "production"})
    cluster.fairway("volume", "backup", "shop/folder.data", "--to", "offsite")
    cluster.sleep(20)
    lose_volumes(laptop)
    cluster.poll(lambda: all(volume.problem for volume in cluster.store.table(Volume)), "both are missed")
    began_s = cluster.simulation.now_s
    said = cluster.fairway("volume", "restore", "shop/folder.data", "--replace")
    assert cluster.simulation.now_s - began_s < 30 and "shop/web is not ready" in said.stderr
    assert "the project's files" in cluster.fairway("volume", "reset", "shop/folder.uploads").stdout
    assert (laptop.seen("/data")["new"], laptop.seen("/uploads")) == (b"production", {"a.jpg": b"laptop"})


def test_the_failed_restore_of_a_lost_entry_says_how_to_undo_it(laptop):
    cluster = laptop.cluster
    laptop.compose("./data:/data").write(FILES).deploy()
    write(laptop.mounted("/data"), {"rows": "first"})
    cluster.sleep(20)
    removed = cluster.fairway("rm", "shop", "--volumes", "--yes")
    cluster.wait(lambda: all(volume.kept_until_unix_ms for volume in cluster.store.table(Volume)), "it is in the trash")
    laptop.deploy()
    write(laptop.mounted("/data"), {"rows": "second"})
    cluster.sleep(20)
    (entry,) = (volume for volume in cluster.store.table(Volume) if volume.kept_until_unix_ms)
    shutil.rmtree(cluster.hosts[0].disks.pools["default"] / entry.meta.id)
    failed = cluster.fairway(*re.findall(r"fairway (trash restore \w+)", removed.stderr)[0].split(), ok=False)
    assert failed.returncode and "data are missing" in failed.stderr
    laptop.undo(failed)
    assert laptop.seen("/data") == {"rows": b"second"}


def test_a_copy_without_the_folder_is_not_advised_to_send_it(laptop):
    laptop.compose("./data:/data").write(FILES).commit().deploy()
    write(laptop.mounted("/data"), {"new": "production"})
    said = laptop.clone().deploy().stderr
    assert "which only the volume has" in said and "seed" not in said
