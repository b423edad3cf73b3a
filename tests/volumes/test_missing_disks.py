"""A host whose disk is missing or covered says so, and starts nothing empty."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.system.cluster import run_in_task
from tests.volumes.disk_lab import HOST, STATE, VOLUMES, DiskLab, disk_lab

pytestmark = pytest.mark.lab

WEB = "shop/web"
UNHEALTHY = 6  # the exit status of `doctor`
APP = """
name: shop
services:
  web:
    image: busybox:1
    command: [sleep, 1d]
    init: true
    volumes: ["uploads:/uploads", "./data:/data"]
  cache:
    image: busybox:1
    command: [sleep, 1d]
    init: true
    volumes: [/cache]
  proxy:
    image: busybox:1
    command: [sleep, 1d]
    init: true
    volumes: ["./conf:/conf:ro"]
volumes:
  uploads: {}
"""
FILES = {WEB: ("/uploads", "/data"), "shop/cache": ("/cache",)}


@pytest.fixture
def site(tmp_path: Path) -> Iterator[DiskLab]:
    with disk_lab(tmp_path) as made:
        made.load_image("busybox")
        for name in ("conf", "data"):
            (made.folder / name).mkdir()
            (made.folder / name / "shipped").write_text(name)
        made.deploy(APP)
        write(made, "before")
        yield made


def write(site: DiskLab, name: str) -> None:
    for service, folders in FILES.items():
        run_in_task(site, service, "sh", "-ec", "".join(f"echo 1 >{folder}/{name}; " for folder in folders) + "sync")


def assert_has(site: DiskLab, *names: str) -> None:
    for service, folders in FILES.items():
        site.wait(lambda service=service: bool(site.task_id(service)), f"{service} runs")
        for folder in folders:
            assert {*names} <= {*run_in_task(site, service, "ls", folder).split()}, folder


def test_files_written_after_the_volumes_were_copied_survive_a_restart(site: DiskLab) -> None:
    task_ids = {service: site.task_id(service) for service in FILES}
    with site.daemon_stopped():
        site.shell(f"cp -a {VOLUMES} {site.new_disk}")
        site.set_folder("storage", "volumes_folder", site.new_disk / "volumes")
    site.wait(lambda: write(site, "after") is None, "the tasks take a file")
    site.fairway("restart", WEB)
    site.fairway("restart", "shop/cache")
    assert all(site.task_id(service) != task_id for service, task_id in task_ids.items())
    assert_has(site, "before", "after")


@pytest.mark.release(seconds=25)
def test_an_empty_disk_over_the_volumes_is_critical_and_fails_backups(site: DiskLab) -> None:
    (repository := site.folder.with_name("repository")).mkdir()
    (password := site.folder.with_name("password")).write_text("a password for this test")
    site.fairway("backup", "target", "create", "here", f"--repository={repository}", f"--password-file={password}")
    site.fairway("volume", "backup", "shop/uploads", "--to", "here")
    task_id = site.task_id(WEB)
    site.shell(f"mount --bind {site.new_disk} {VOLUMES}")
    assert "has no data" in site.refused("volume", "backup", "shop/uploads", "--to", "here")
    site.wait(lambda: site.doctor().count("mount the right disk") >= 3, "doctor names all three volumes")
    findings = site.json("doctor", codes=(UNHEALTHY,))["findings"]
    assert {finding["level"] for finding in findings if "displaced data" in finding["message"]} == {"error"}
    assert "displaced data" in site.fairway("why", HOST, ok=False).stdout
    write(site, "after")
    assert site.task_id(WEB) == task_id
    site.fairway("restart", "shop/cache", "--detach")
    site.wait(lambda: "waits for volume" in site.tasks("shop/cache")[-1]["status"]["message"], "the new task waits")
    site.shell(f"umount {VOLUMES}")
    site.wait(lambda: "mount the right disk" not in site.doctor(), "the problem is over")
    assert_has(site, "before", "after")


@pytest.mark.release(seconds=30)
def test_a_disk_that_is_missing_at_boot_is_named_and_nothing_starts_empty(site: DiskLab) -> None:
    mount_point = site.folder.with_name("mnt")
    mount = f"mount --bind {site.new_disk} {mount_point}"
    proxy_id = site.task_id("shop/proxy")
    with site.daemon_stopped():
        site.shell(f"mkdir {mount_point}; {mount}; cp -a {STATE} {mount_point}/fairway")
        site.set_folder("host", "state_folder", mount_point / "fairway")
    site.wait_replaced("shop/proxy", proxy_id)
    site.wait(lambda: not site.shell(f"rm -rf {STATE}/*", check=False).returncode, "the old folder is not in use")
    assert run_in_task(site, "shop/proxy", "cat", "/conf/shipped") == "conf"
    assert_has(site, "before")

    site.lab.reboot(HOST)
    site.wait(lambda: bool(site.local_status(HOST)), "fairwayd answers")
    for said in (site.fairway("status").stdout, site.doctor(), site.refused("ls"), site.refused("init")):
        assert f"is not mounted at {mount_point}" in " ".join(said.split()) and "fairway init" not in said, said
    assert not [*mount_point.iterdir()]

    site.shell(f"mv {site.new_disk}/fairway/volumes {site.new_disk}/away; {mount}")
    for service in FILES:
        site.wait(lambda service=service: "are missing" in site.fairway("why", service, ok=False).stdout, service)
        assert not any(task["status"]["ready"] and task["desired"] == "running" for task in site.tasks(service))
    site.shell(f"mount --bind {site.new_disk}/away {mount_point}/fairway/volumes")
    assert_has(site, "before")
