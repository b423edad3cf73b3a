"""Replaces, adds and removes servers with the commands of the guide to hosts, typed on an operator's machine."""

from __future__ import annotations

import json
import re
import shlex
from pathlib import Path

import pytest

from lab import images
from lab.cluster import Lab
from spec.pages import DOCS
from tests.system.cluster import Cluster
from tests.system.conftest import make_lab
from tests.system.laptop import Laptop

pytestmark = [pytest.mark.lab, pytest.mark.release]

SHOP = """
name: shop
services:
  web:
    image: busybox:1
    command: [httpd, -f, -p, "8000", -h, /data]
    ports: ["8080:8000"]
    stop_grace_period: 1s
    volumes: [data:/data]
volumes: {data: {}}
"""


class Site:
    """Runs a site with a volume on host-1 of a lab, and follows the guide with it."""

    def __init__(self, lab: Lab, folder: Path) -> None:
        self.laptop = Laptop(lab, folder)
        self._lab = lab
        self._cluster = Cluster(lab, folder)
        self._orders = ""
        for host in lab.hosts():
            self.laptop.know(host, host)
        (folder / "compose.yaml").write_text(SHOP)
        self.laptop.type("init", f"root@{lab.address('host-1')}")
        self.laptop.type("image", "load", str(images.build("busybox")))
        self.laptop.type("deploy", str(folder / "compose.yaml"), "--settle", "0s")

    def follow(self, heading: str, names: dict[str, str] | None = None) -> None:
        """Types the first block of commands below a heading. `names` maps the guide's hosts to those of the lab."""
        section = (DOCS / "guides/hosts.md").read_text().split(f"# {heading}\n")[1]
        block = section.split("```sh\n")[1].partition("```")[0]
        for line in re.sub(r"host-\d", lambda found: (names or {}).get(found[0], found[0]), block).splitlines():
            self.laptop.type(*shlex.split(line)[1:])

    def check(self, *hosts: str) -> None:
        """Checks that exactly these hosts vote and the site has all its data, and then adds to the data."""
        state = json.loads(self.laptop.type("status", "-o", "json").stdout)
        nodes = [view["node"]["meta"] for view in state["nodes"]]
        assert [node["name"] for node in nodes] == list(hosts)
        assert {node["id"] for node in nodes} == set(state["voters"])
        self._cluster.wait(lambda: self._cluster.ready("shop/web", 1, hosts[0]), "the site runs")
        order = f"order on {' '.join(hosts)}"
        self.laptop.type("exec", "shop/web", "--", "sh", "-c", f"echo {order} >> /data/orders")
        self._orders += f"{order}\n"
        address = self._lab.address(hosts[0])
        self._cluster.wait_reached(address, 8080, [self._lab.client()])
        page = self._lab.run_in(self._lab.client(), ["curl", "-sS", "--noproxy", "*", f"http://{address}:8080/orders"])
        assert page.stdout == self._orders


def test_a_site_moves_to_a_new_server_grows_to_three_and_shrinks_to_one(tmp_path: Path) -> None:
    with make_lab(4, form=False) as lab:
        site = Site(lab, tmp_path)
        site.check("host-1")

        site.follow("Replace the only server")
        lab.kill("host-1")
        site.check("host-2")

        refused = site.laptop.type("host", "add", "root@host-2", "--name", "other", ok=False)
        assert "already in the cluster as host-2" in refused.stderr
        site.follow("Add a host", {"host-2": "host-3", "host-3": "host-4"})
        site.check("host-2", "host-3", "host-4")

        site.follow("Move a volume to another host", {"host-2": "host-4"})
        for host in ("host-2", "host-3"):
            site.follow("Remove or replace a host", {"host-3": host})
            lab.kill(host)
        site.check("host-4")


def test_a_context_that_uses_ssh_follows_the_site_to_its_new_server(tmp_path: Path) -> None:
    with make_lab(2, form=False) as lab:
        site = Site(lab, tmp_path)
        site.laptop.type("context", "add-ssh", "by-ssh", "ssh://root@host-1")
        site.laptop.type("context", "use", "by-ssh")
        site.check("host-1")
        site.follow("Replace the only server")
        site.check("host-2")
