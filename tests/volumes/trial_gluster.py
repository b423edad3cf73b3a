"""A shared volume on Debian's glusterfs-server, which runs on the hosts of a lab."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from lab.cluster import Lab
from tests.system.cluster import Cluster, run_in_task
from tests.system.conftest import unique_name

pytestmark = pytest.mark.lab

BRICK = "/var/lib/fairway/brick"
APP = """
name: app
x-task: &task {{image: "busybox:1", command: [sleep, "1000"], stop_grace_period: 0s}}
services:
  writer:
    <<: *task
    volumes: ["files:/files"]
    deploy: {{placement: {{constraints: [node.hostname == host-1]}}}}
  reader:
    <<: *task
    volumes: [{{type: volume, source: files, target: /files, read_only: true, volume: {{subpath: {subpath}}}}}]
    deploy: {{replicas: {readers}, placement: {{constraints: [node.hostname == host-2]}}}}
volumes:
  files:
    driver: shared
    driver_opts: {{type: glusterfs, device: "{server}:/files", o: "backup-volfile-servers={backup},noatime,acl"}}
"""


@pytest.fixture
def served(tmp_path: Path) -> Iterator[Cluster]:
    """Three hosts, each with a replica of the volume `files`."""
    assert shutil.which("glusterd"), "install glusterfs-server; its service need not run"
    with Lab.make(unique_name(), 3) as lab:
        cluster = Cluster(lab, tmp_path)

        def gluster(*arguments: str) -> str:
            return lab.run_in("host-1", ["gluster", "--mode=script", *arguments]).stdout

        for host in lab.hosts():
            lab.run_in(host, ["sh", "-c", "mount -t tmpfs tmpfs /var/lib/glusterd && glusterd"])
        for host in lab.hosts()[1:]:
            gluster("peer", "probe", lab.address(host))
        cluster.wait(lambda: gluster("peer", "status").count("Peer in Cluster (Connected)") == 2, "peers are there")
        bricks = [f"{lab.address(host)}:{BRICK}" for host in lab.hosts()]
        gluster("volume", "create", "files", "replica", "3", *bricks, "force")
        gluster("volume", "set", "files", "network.ping-timeout", "3")
        gluster("volume", "start", "files")
        cluster.load_image("busybox")
        yield cluster


def test_tasks_of_several_hosts_share_a_gluster_volume(served: Cluster) -> None:
    server, backup = served.lab.address("host-3"), served.lab.address("host-2")

    def app(readers: int, subpath: str = "inner") -> str:
        return APP.format(server=server, backup=backup, readers=readers, subpath=subpath)

    def clients() -> str:
        return "".join(served.lab.run_in(host, ["ps", "axww"]).stdout for host in ("host-1", "host-2"))

    for address in (server, backup):
        assert f"allow mount glusterfs://{address}/files" in served.deploy(app(0), ok=False).stderr
        served.fairway("allow", "mount", f"glusterfs://{address}/files")
    served.deploy(app(0))
    run_in_task(served, "app/writer", "sh", "-c", "cd /files; mkdir inner; ln -s / link; echo one > inner/a")
    served.deploy(app(1))
    assert run_in_task(served, "app/reader", "cat", "/files/a") == "one\n"
    mounts = [run_in_task(served, each, "grep", " /files ", "/proc/mounts") for each in ("app/writer", "app/reader")]

    served.restart("host-1")
    served.lab.kill("host-3")
    served.wait(lambda: served.leader() != "host-3", "a host that is on leads")
    run_in_task(served, "app/writer", "sh", "-c", "echo two > /files/inner/b")
    served.deploy(app(0))
    served.deploy(app(1))  # by the backup server
    assert run_in_task(served, "app/reader", "cat", "/files/b") == "two\n"

    refused = served.deploy(app(1, "link"), ok=False)
    assert "fairway.log on this host says why" in refused.stdout + refused.stderr

    assert "fairway.log" in clients()
    served.remove("app")
    served.wait(lambda: "fairway.log" not in clients(), "the clients have ended", 20)
    assert served.lab.run_in("host-1", ["cat", f"{BRICK}/inner/b"]).stdout == "two\n"
    assert " rw,nosuid,nodev" in mounts[0] and " ro,nosuid,nodev" in mounts[1], mounts
