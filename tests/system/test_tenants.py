"""On real hosts: two tenants have the same names, their own data and limits, and only their own permissions."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path

import pytest

from lab import images
from tests.system.cluster import Cluster
from tests.system.conftest import unique_name
from tests.system.openssh import Laptop

pytestmark = pytest.mark.lab

SHOP = """
name: shop
services:
  web:
    image: static-web:1
    init: true
    command: [sh, -c, "echo I am {tenant}; echo {tenant} >> /data/who; exec sleep 3600"]
    entrypoint: []
    volumes: ["data:/data"]
    {more}
volumes: {{data: {{}}}}
"""
LIMIT = "cat /data/who; cd /sys/fs/cgroup; cat memory.max memory/memory.limit_in_bytes 2>/dev/null; true"


@contextlib.contextmanager
def new_tenant(cluster: Cluster, *options: str) -> Iterator[str]:
    name = unique_name()
    cluster.fairway("tenant", "create", name, "--hosts", "node.hostname==host-2", *options)
    try:
        cluster.fairway("image", "load", str(images.build("static-web")), "--tenant", name)
        yield name
    finally:
        cluster.fairway("auth", "rm", name, ok=False)
        cluster.fairway("rm", "shop", "--volumes", "--tenant", name, ok=False)
        cluster.wait(lambda: not cluster.fairway("tenant", "rm", name, ok=False).returncode, "the tenant is removed")


def test_two_tenants_run_an_app_of_the_same_name_on_one_host(cluster: Cluster, tmp_path: Path) -> None:
    with new_tenant(cluster, "--default-memory", "64m") as red, new_tenant(cluster, "--default-memory", "96m") as blue:
        cluster.fairway("allow", "host-ipc", "shop/web", "--tenant", blue, "--admins-only")
        for tenant, more, limit_bytes in ((red, "", 64 << 20), (blue, "ipc: host", 96 << 20)):
            (tmp_path / "compose.yaml").write_text(SHOP.format(tenant=tenant, more=more))
            cluster.fairway("deploy", str(tmp_path / "compose.yaml"), "--settle", "0s", "--tenant", tenant)
            inside = cluster.fairway("exec", "--tenant", tenant, "web", "--", "sh", "-c", LIMIT).stdout
            assert inside.split() == [tenant, str(limit_bytes)]
        logged = cluster.fairway("logs", "shop", "--tenant", red).stdout
        assert f"I am {red}" in logged and blue not in logged
        assert {red, blue} <= {task["meta"]["tenant"] for task in cluster.json("ps", "--node", "host-2")}

        developer = Laptop(cluster, tmp_path / "laptop")
        create = ("auth", "token", "create", blue, "--role", "developer", "--tenant", blue, "-q")
        developer.environment["FAIRWAY_TOKEN"] = cluster.fairway(*create).stdout
        remedy = f"fairway allow host-ipc shop/web --tenant {blue}"
        assert remedy in developer.fairway("exec", "web", "--", "true", check=False).stderr
        cluster.fairway(*remedy.split()[1:])
        assert developer.fairway("exec", "web", "--", "cat", "/data/who").stdout == f"{blue}\n"
