"""`init HOST...` and `host add` on hosts that are not all new, or that have several addresses."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest

from lab.formation import wait_for_daemon
from tests.system.cluster import Cluster
from tests.system.conftest import make_lab
from tests.system.laptop import Laptop

pytestmark = [pytest.mark.lab, pytest.mark.release]


def test_a_reinstalled_first_host_makes_no_second_cluster_and_gets_its_node_back(tmp_path: Path) -> None:
    with make_lab(3, timing="", form=False) as lab:
        laptop, cluster = Laptop(lab, tmp_path), Cluster(lab, tmp_path)
        hosts = [f"root@{lab.address(host)}" for host in lab.hosts()]
        laptop.type("init", *hosts)
        assert len(cluster.json("status")["voters"]) == 3
        again = laptop.type("init", *hosts, "--encryption", "wireguard", "--label", "disk=ssd").stderr
        assert "the cluster does not encrypt" in again and "fairway host label host-1 disk=ssd" in again
        cluster.wait_steady()
        lab.kill("host-1")
        shutil.rmtree(state := lab.paths.host_state("host-1") / "fairway")
        state.mkdir()
        cluster.wait(lambda: "down: host-1" in cluster.fairway("status", host="host-2").stdout, "host-1 is down")
        lab.start("host-1")
        wait_for_daemon(lab.socket("host-1"), "host-1", lambda: None)

        assert f"--context fairway host add {hosts[0]} --replace NAME" in laptop.type("init", *hosts, ok=False).stderr
        assert cluster.json("status")["cluster"] is None and "fairway-2" not in laptop.type("context", "ls").stdout
        assert "joined as a voter" in laptop.type("node", "add", hosts[0], "--replace", "host-1").stdout
        cluster.wait_steady()
        assert len(cluster.json("node", "ls")) == 3

        laptop.type("auth", "revoke", "admin")
        assert "the new admin admin-host-1-" in laptop.type("init", *hosts).stderr
        laptop.type("node", "ls")


def test_hosts_use_the_address_that_ssh_used_and_the_context_works_with_a_closed_api(tmp_path: Path) -> None:
    with make_lab(2, form=False) as lab:
        laptop, second = Laptop(lab, tmp_path), f"{lab.address('host-1').rpartition('.')[0]}.222"
        lab.run_in("host-1", ["ip", "address", "add", f"{second}/32", "dev", "eth0"])
        laptop.know("host-1", second)
        closed = "table inet provider { chain out { type filter hook output priority 0; tcp dport 7443 reject; }; }"
        lab.run_in(lab.client(), ["nft", closed])
        done = laptop.type("init", f"root@{second}", f"root@{lab.address('host-2')}")
        assert f"Other hosts reach it at {second}" in done.stdout and "commands go through ssh" in done.stderr
        assert "of two voters only one votes" in done.stderr
        nodes = json.loads(laptop.type("node", "ls", "-o", "json").stdout)
        assert {view["node"]["address"] for view in nodes} == {second, lab.address("host-2")}
