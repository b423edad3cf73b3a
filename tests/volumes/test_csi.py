"""A CSI volume through the command line, on three hosts in two zones."""

from __future__ import annotations

import contextlib
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.storage import csi_driver
from tests.storage.csi_driver import ALL, NAME, SECRET, state_of
from tests.system.conftest import keep_logs, make_lab
from tests.volumes.site import Site

pytestmark = [pytest.mark.lab, pytest.mark.release]

ZONES = {"host-1": "west", "host-2": "east", "host-3": "east"}
SOCKET = "/run/csi.sock"
DATA = {"driver": "csi", "driver_opts": {"tier": "fast"}, "x-fairway": {"plugin": NAME, "size": "300m", "lease": "5s"}}


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    (tmp_path / "secrets.toml").write_text(f'key = "{SECRET}"')
    settings = f'[[storage.csi]]\nsocket = "{SOCKET}"\nsecrets_file = "{tmp_path}/secrets.toml"\n'
    with make_lab(3, timing="", settings=dict.fromkeys(ZONES, settings)) as lab, contextlib.ExitStack() as stack:
        for host, zone in ZONES.items():
            command = [sys.executable, csi_driver.__file__, str(tmp_path), SOCKET, host, zone, *ALL]
            stack.enter_context(lab.popen(host, command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL))
        site = Site(lab, tmp_path)
        site.load_image("busybox")
        site.wait(
            lambda: all(each["node"]["description"]["storage"]["plugins"] for each in site.json("node", "ls")),
            "every host has found its driver",
        )
        yield site
        for host in ZONES:
            if not lab.is_on(host):
                lab.start(host)
        keep_logs(lab)


def test_a_disk_follows_its_task_within_its_zone(site: Site) -> None:
    def runs_on(host: str) -> bool:
        return site.home("app/data") == host and site.ready("app/s", 1, "host-1")

    site.app("app", {"data": DATA}, image="busybox:1", deploy={"replicas": 0})
    site.fairway("volume", "move", "app/data", "host-2")
    site.app("app", {"data": DATA}, image="busybox:1", deploy={"replicas": 1})
    site.fairway("volume", "grow", "app/data", "400m")
    site.sh("app", "fallocate -l 300M /data/large && rm /data/large && echo one > /data/file")

    site.fairway("volume", "snapshot", "app/data", "first")
    site.sh("app", "echo two >> /data/file")
    assert "clone the snapshot" in site.refused("volume", "restore", "app/data", "first")
    site.fairway("volume", "clone", "app/data", "twin", "--snapshot", "first")
    site.fairway("volume", "export", "twin", str(site.folder / "twin.tar"))
    with tarfile.open(site.folder / "twin.tar") as archive:
        assert archive.extractfile("./file").read() == b"one\n"

    assert "topology" in site.refused("volume", "move", "app/data", "host-1")
    site.fairway("volume", "move", "app/data", "host-3")
    site.wait(lambda: runs_on("host-3"), "the task has followed")
    site.sh("app", "echo three >> /data/file && sync /data/file")

    with state_of(site.folder) as state:
        state["faults"]["ControllerUnpublishVolume"] = ["NOT_FOUND"] * 1000
    site.lab.kill("host-3")
    site.wait(lambda: "attached to host-3" in site.fairway("volume", "why", "app/data").stdout, "the failover waits")
    site.fairway("volume", "move", "app/data", "host-2", "--force")
    with state_of(site.folder) as state:
        state["faults"].clear()
    site.wait(lambda: runs_on("host-2"), "the other host of the zone has taken over")
    assert site.sh("app", "cat /data/file").split() == ["one", "two", "three"]

    site.fairway("scale", "app/s=0")  # the task on the lost host no longer counts as a user
    export = ("volume", "export", "app/data", str(site.folder / "data.tar"))
    site.wait(lambda: bool(site.fairway(*export)), "no task uses it")
    site.fairway("volume", "rm", "twin")
    site.let_go("app")
    site.wait(lambda: not site.volumes(), "the volumes are gone")
    with state_of(site.folder) as state:
        assert (state["volumes"], state["snapshots"], state["violations"]) == ({}, {}, [])
