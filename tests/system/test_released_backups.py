"""What earlier releases backed up is verified, restored and rehearsed by this version."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.system.cluster import run_in_task
from tests.system.releases import released

pytestmark = [pytest.mark.lab, pytest.mark.release(seconds=120)]

APP = """
name: site
services:
  web:
    image: static-web:1
    user: "0"
    init: true
    volumes: ["rows:/rows", "files:/files"]
    x-fairway:
      backup: {dump: cat /rows/a, load: "sh -c 'cat >/rows/a'", volume: rows}
volumes:
  rows: &kept {x-fairway: {backup: {to: nas, schedule: "0 3 1 1 *", keep: {last: 2}}}}
  files: *kept
"""
READ = ("exec", "site/web", "--", "cat", "/rows/a", "/files/a")


def test_its_backups_serve_a_rehearsal_and_the_upgraded_cluster(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    (nas := tmp_path / "nas").mkdir()
    (tmp_path / "password").write_text("correct horse battery staple\n")
    (tmp_path / "site.yaml").write_text(APP)
    access = (f"--repository={nas}", f"--password-file={tmp_path}/password")
    with released("0.7.0", 1, tmp_path_factory) as cluster:
        cluster.load_image("static-web")
        cluster.old_client("backup", "target", "create", "nas", *access)
        cluster.old_client("deploy", str(tmp_path / "site.yaml"))
        run_in_task(cluster, "site/web", "sh", "-c", "echo row >/rows/a; echo file >/files/a")
        for volume in ("site/rows", "site/files"):
            cluster.old_client("volume", "backup", volume)
        cluster.old_client("backup", "cluster", "--to", "nas")
        run_in_task(cluster, "site/web", "sh", "-c", "echo later | tee /rows/a >/files/a")
        cluster.upgrade_all()
        cluster.fairway("backup", "verify", "--from", "nas", "--all-data")
        snapshots, tasks = {*nas.glob("snapshots/*")}, cluster.running()

        spare = cluster.lab.add_host()
        cluster.wait(lambda: cluster.local_status(spare)["phase"] != "starting", "the spare host has started")
        cluster.fairway("restore", "--rehearsal", *access, "--yes", host=spare)
        cluster.fairway("volume", "restore", "--all", host=spare)
        cluster.wait(lambda: cluster.ready("site/web", 1, spare), "the rehearsal runs the app")
        assert cluster.fairway(*READ, host=spare).stdout.split() == ["row", "file"]
        assert "rehearsal" in cluster.fairway("volume", "backup", "site/files", host=spare, ok=False).stderr
        assert ({*nas.glob("snapshots/*")}, cluster.running()) == (snapshots, tasks)
        assert cluster.fairway(*READ).stdout.split() == ["later", "later"]

        cluster.fairway("volume", "restore", "site/rows", "--replace")
        cluster.fairway("volume", "restore", "site/files", "--path", "a", "--replace")
        assert cluster.fairway(*READ).stdout.split() == ["row", "file"]


def test_a_volume_of_a_release_with_one_target_gets_a_second(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    """That release has not recorded the newest backup, which went to another target by hand."""
    (tmp_path / "password").write_text("correct horse battery staple\n")
    (file := tmp_path / "site.yaml").write_text(APP)
    with released("0.19.3", 1, tmp_path_factory) as cluster:
        cluster.load_image("static-web")
        for name in ("nas", "usb"):
            (tmp_path / name).mkdir()
            access = (f"--repository={tmp_path / name}", f"--password-file={tmp_path}/password")
            cluster.old_client("backup", "target", "create", name, *access)
        cluster.old_client("deploy", str(file))
        for name in ("nas", "usb"):
            run_in_task(cluster, "site/web", "sh", "-c", f"echo {name} | tee /rows/a >/files/a")
            cluster.old_client("volume", "backup", "site/files", "--to", name)
        file.write_text(APP.replace("to: nas", "to: [nas, usb]"))
        assert "feature level 19" in cluster.fairway("deploy", str(file), ok=False).stderr
        good = cluster.json("volume", "inspect", "site/files")[0]["backup_status"]["good"]
        cluster.upgrade_all()

        run_in_task(cluster, "site/web", "rm", "/files/a")
        cluster.fairway("volume", "restore", "site/files", "--path", "a")
        assert cluster.fairway(*READ).stdout.split() == ["usb", "usb"]
        cluster.fairway("deploy", str(file))
        assert cluster.json("volume", "inspect", "site/files")[0]["backup_status"]["good"] == good
        cluster.old_client("volume", "backup", "site/files")
        listed = cluster.json("backup", "ls", "--volume", "site/files")
        assert [each["target"] for each in listed] == ["nas", "usb", "nas", "usb"]
