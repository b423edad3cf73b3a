"""Three rented servers with public addresses, set up with the tutorial's command."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.system.cluster import Cluster
from tests.system.conftest import keep_logs, make_lab
from tests.system.laptop import Laptop

pytestmark = [pytest.mark.lab, pytest.mark.release]

WORDS = "words-that-no-router-may-read"
APP = f"""
name: site
services:
  web:
    image: busybox:1
    init: true
    entrypoint: [sh, -c, "echo {WORDS}; mkdir /www; echo {WORDS} >/www/index.html; httpd -f -p 8000 -h /www"]
    ports: ["8080:8000"]
    deploy: {{mode: global}}
"""
CLOSED = "table inet provider { chain in { type filter hook prerouting priority -400; udp dport 51871-51872 drop; }; }"


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    folder = tmp_path_factory.mktemp("public")
    with make_lab(sites="a=public,b=public,c=public", delay_ms=0, form=False) as lab:
        try:
            Laptop(lab, folder).type("init", *(f"root@{lab.address(host)}" for host in lab.hosts()))
            cluster = Cluster(lab, folder)
            cluster.load_image("busybox")
            yield cluster
        finally:
            keep_logs(lab)


def test_no_bytes_of_tasks_pass_between_them_in_the_clear(servers: Cluster) -> None:
    def reaches_all(task_id: str) -> bool:
        script = "; ".join(f"timeout 5 wget -qO- http://{each['address']}:8000/" for each in tasks)
        return servers.fairway("exec", task_id, "sh", "-c", script, ok=False).stdout.split() == [WORDS] * 3

    with servers.lab.capture() as packets:
        servers.deploy(APP)
        tasks = servers.tasks("site/web")
        for task in tasks:
            servers.wait(lambda task=task: reaches_all(task["meta"]["id"]), "a task reaches all three")
        assert servers.fairway("logs", "site/web").stdout.count(WORDS) == 3
    tunnelled = {(each.source, each.destination) for each in packets if each.destination_port in (51871, 51872)}
    assert len(tunnelled) == 6
    assert not [each for each in packets if WORDS.encode() in each.payload or each.destination_port == 4789]


def test_a_host_whose_tunnel_is_blocked_gets_no_traffic(servers: Cluster) -> None:
    def is_barred() -> bool:
        return "it gets no new tasks and no traffic" in servers.fairway("node", "show", "host-3").stdout

    lab = servers.lab
    servers.deploy(APP)
    lab.run_in("host-3", ["nft", CLOSED])
    try:
        servers.wait(is_barred, "host-3 is unreachable", 120)
        for host in ("host-1", "host-3"):
            get = f"timeout 2 busybox wget -qO- http://{lab.address(host)}:8080/"
            run = ["sh", "-c", f"for i in $(seq 20); do {get} || exit; done"]
            servers.wait(lambda run=run: not lab.run_in("client", run, check=False).returncode, f"{host} serves all")
    finally:
        lab.run_in("host-3", ["nft", "delete table inet provider"])
    servers.wait(lambda: not is_barred(), "host-3 is reached again", 120)
    servers.wait_balanced("site/web")


def test_a_closed_probe_port_is_only_noted(servers: Cluster) -> None:
    def kinds() -> set[str]:
        return {
            each["kind"]
            for view in servers.json("node", "ls")
            for each in view["node"]["conditions"]
            if each["node_id"]
        }

    for host in servers.lab.hosts():
        servers.lab.run_in(host, ["nft", CLOSED.replace("51871-51872", "7447")])
    try:
        servers.wait(lambda: kinds() == {"probe port"}, "the hosts find that the overlay works", 120)
    finally:
        for host in servers.lab.hosts():
            servers.lab.run_in(host, ["nft", "delete table inet provider"])


def test_a_public_address_is_probed_before_it_is_used(servers: Cluster) -> None:
    servers.fairway("node", "label", "host-3", "zone=far")
    change = ("node", "public-address", "host-3")
    said = servers.fairway(*change, f"{servers.lab.address('host-3')}:51900", ok=False).stderr
    assert "probes from host-1 and host-2 do not arrive at host-3" in said and "nothing was changed" in said
    assert "probes" not in servers.fairway(*change, servers.lab.address("host-3")).stderr
