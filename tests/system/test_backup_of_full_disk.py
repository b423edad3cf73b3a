"""A backup is the way out of a full disk, so it must work on one."""

from __future__ import annotations

import contextlib
import sqlite3
from pathlib import Path

import pytest

from tests.system.cluster import Cluster, run_in_task
from tests.system.conftest import keep_logs, make_lab
from tests.system.full_disk import filled_from_outside

pytestmark = [pytest.mark.lab, pytest.mark.release(seconds=60)]

HOST = "host-1"
APP = """
name: notes
x-service: &service {image: "busybox:1", init: true, command: [sleep, 1d]}
services:
  files:
    <<: *service
    volumes: ["files:/data", "./conf:/conf:ro"]
    x-fairway: {backup: {before: touch /dev/shm/frozen, after: rm /dev/shm/frozen}}
  dumped:
    <<: *service
    volumes: ["dumped:/data"]
    x-fairway: {backup: {dump: cat /data/rows, load: "sh -c 'cat > /data/rows'"}}
  sized:
    <<: *service
    volumes: ["sized:/data"]
volumes:
  sized: {driver: image, x-fairway: {size: 256m, filesystem: btrfs, backup: {to: nas}}}
  files: {x-fairway: {backup: {to: nas}}}
  dumped: {x-fairway: {backup: {to: nas}}}
"""


def test_volumes_and_the_state_are_backed_up_from_a_disk_that_is_kept_full(tmp_path: Path) -> None:
    (tmp_path / "password").write_text("correct horse battery staple")
    (tmp_path / "compose.yaml").write_text(APP)
    (tmp_path / "conf").mkdir()
    (tmp_path / "conf/site").write_text("a project file")
    (nas := tmp_path / "nas").mkdir()
    with make_lab(1, disk_bytes=800 << 20) as lab:
        cluster = Cluster(lab, tmp_path)
        cluster.load_image("busybox")
        cluster.fairway(
            "backup", "target", "create", "nas", f"--repository={nas}", f"--password-file={tmp_path}/password"
        )
        cluster.fairway("deploy", str(tmp_path / "compose.yaml"), "--settle", "0s")
        for service in ("files", "dumped"):
            run_in_task(cluster, f"notes/{service}", "sh", "-c", "head -c 3000000 /dev/urandom > /data/rows")
        cluster.fairway("exec", "notes/sized", "--", "sh", "-c", "cat /dev/zero > /data/all", ok=False)
        with contextlib.closing(sqlite3.connect(tmp_path / "app.db")) as database:
            database.execute("create table notes (text)")
        cluster.fairway("cp", str(tmp_path / "app.db"), "notes/files:/data/app.db")
        checksum = cluster.fairway("exec", "notes/files", "--", "md5sum", "/data/rows").stdout
        with filled_from_outside(cluster, HOST):
            for volume in ("notes/files", "notes/dumped", "notes/sized"):
                cluster.fairway("volume", "backup", volume)
            cluster.fairway("cluster", "backup", "--to", "nas")
            assert len(cluster.json("backup", "ls", "--volume", "notes/files")) == 1
        lab.run_in(HOST, ["rm", "-r", "/var/lib/fairway/filler"])
        run_in_task(cluster, "notes/files", "sh", "-c", "test ! -e /dev/shm/frozen && rm /data/rows")
        cluster.fairway("volume", "restore", "notes/files", "--path", "rows")
        assert cluster.fairway("exec", "notes/files", "--", "md5sum", "/data/rows").stdout == checksum
        keep_logs(lab)
