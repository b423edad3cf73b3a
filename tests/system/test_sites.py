"""One cluster of a host behind 1:1 NAT, one with a public address, and two behind home routers, 40 ms apart."""

from __future__ import annotations

import contextlib
import logging
import subprocess
import sys
import time
from collections.abc import Iterator

import pytest

from lab.formation import wait_for_daemon
from proto.rules.paths import SITE_PORT
from tests.system.cluster import Cluster
from tests.system.conftest import keep_logs, make_lab

pytestmark = [pytest.mark.lab, pytest.mark.release]

CLOUD, RENTED, HOME, OFFICE = HOSTS = ("host-1", "host-2", "host-3", "host-4")
JOIN_PORT = 7445
WORDS = "words-that-no-router-may-read"
FILE_BYTES = 300_000
APP = f"""
name: site
services:
  web:
    image: busybox:1
    init: true
    entrypoint:
      - sh
      - -c
      - echo {WORDS}; mkdir /www; yes {WORDS} | head -c {FILE_BYTES} >/www/big; httpd -f -p 8000 -h /www
    ports: ["8080:8000"]
    deploy: {{mode: global}}
"""
DATABASE = """
name: db
services:
  db:
    image: busybox:1
    init: true
    entrypoint: [sleep, infinity]
    volumes: ["data:/data"]
volumes: {data: {}}
"""
MESHED = f"""
name: shop
services:
  api:
    image: busybox:1
    init: true
    entrypoint: [sh, -c, "mkdir /www; echo {WORDS} >/www/index.html; httpd -f -p 8000 -h /www"]
    deploy: {{placement: {{constraints: [node.labels.zone == office]}}}}
    x-fairway: {{http: {{port: 8000, mesh: true, routes: [shop.test]}}}}
  caller:
    image: busybox:1
    init: true
    entrypoint: [sleep, infinity]
    deploy: {{placement: {{constraints: [node.labels.zone == home]}}}}
    x-fairway: {{http: {{mesh: true}}}}
"""


@pytest.fixture(scope="module")
def sites(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with make_lab(sites="cloud=nat,rented=public,home=home,office=home") as lab:
        cluster = Cluster(lab, tmp_path_factory.mktemp("sites"))
        try:
            with only_encrypted(cluster):
                cluster.load_image("busybox")
                cluster.deploy(APP)
            yield cluster
        finally:
            keep_logs(lab)


@contextlib.contextmanager
def only_encrypted(cluster: Cluster) -> Iterator[None]:
    """All that leaves a site meanwhile is WireGuard, TLS of the join port, or an ICMP error about those."""
    with cluster.lab.capture() as packets:
        yield
    assert packets and not any(WORDS.encode() in each.payload for each in packets)
    others = {
        (each.source, each.destination, each.protocol, each.source_port, each.destination_port)
        for each in packets
        if {"udp": SITE_PORT, "tcp": JOIN_PORT}.get(each.protocol) not in (each.source_port, each.destination_port)
        and not (each.protocol == "icmp" and SITE_PORT.to_bytes(2) in each.payload)
    }
    assert not others
    logging.info("%d packets left the sites, none in the clear", len(packets))


def tasks_of(cluster: Cluster, service: str = "site/web") -> dict[str, dict[str, str]]:
    names = cluster.node_names()
    ready = (task for task in cluster.tasks(service) if task["status"]["ready"] and task["desired"] == "running")
    return {names[task["node_id"]]: {"id": task["meta"]["id"], "address": task["address"]} for task in ready}


def fetches(cluster: Cluster, source: str, *targets: str) -> bool:
    """Whether the task on one host gets the whole file from those on others."""
    tasks = tasks_of(cluster)
    script = "; ".join(f"timeout 8 wget -qO- http://{tasks[each]['address']}:8000/big | wc -c" for each in targets)
    done = cluster.fairway("exec", tasks[source]["id"], "sh", "-c", script)
    return done.stdout.split() == [str(FILE_BYTES)] * len(targets)


def wait_all_reached(cluster: Cluster) -> None:
    for host in HOSTS:
        cluster.wait(lambda host=host: fetches(cluster, host, *HOSTS), f"the task on {host} reaches all", 40)


def test_every_task_reaches_every_other_and_operators_reach_them(sites: Cluster) -> None:
    assert sites.lab.address(HOME) == sites.lab.address(OFFICE)
    with only_encrypted(sites):
        wait_all_reached(sites)
        assert sites.fairway("logs", "site/web").stdout.count(WORDS) == len(HOSTS)
        sites.fairway("cp", f"{tasks_of(sites)[OFFICE]['id']}:/www/big", str(sites.folder / "big"), host=RENTED)
        assert (sites.folder / "big").stat().st_size == FILE_BYTES
        script = "for i in 1 2 3 4 5 6 7 8; do busybox wget -qO- http://127.0.0.1:8080/big | wc -c; done"
        assert sites.lab.run_in(HOME, ["sh", "-c", script]).stdout.split() == [str(FILE_BYTES)] * 8


def test_a_volume_moves_from_one_home_to_another(sites: Cluster) -> None:
    with only_encrypted(sites):
        sites.deploy(DATABASE)
        sites.fairway("exec", "db/db", "sh", "-c", f"yes {WORDS} | head -c {FILE_BYTES} >/data/file")
        for host in (HOME, OFFICE):
            if host not in tasks_of(sites, "db/db"):
                sites.fairway("volume", "move", "db/data", host)
            sites.wait(lambda host=host: list(tasks_of(sites, "db/db")) == [host], f"the task runs on {host}")
        assert sites.fairway("exec", "db/db", "wc", "-c", "/data/file").stdout.split()[0] == str(FILE_BYTES)
    sites.let_go("db")


def test_a_route_and_a_call_in_the_mesh_cross_sites(sites: Cluster) -> None:
    def routed(host: str) -> str:
        get = ["curl", "-sm5", "--noproxy", "*", "-H", "Host: shop.test", f"http://{sites.lab.address(host)}/"]
        return sites.lab.run_in(host, get, check=False).stdout.strip()

    def called() -> str:
        get = ["timeout", "5", "wget", "-qO-", "http://api:8000/"]
        return sites.fairway("exec", "shop/caller", "--", *get, ok=False).stdout.strip()

    with only_encrypted(sites):
        sites.deploy(MESHED)
        sites.wait(lambda: routed(CLOUD) == routed(RENTED) == WORDS, "public hosts route to the office", 15)
        sites.wait(lambda: called() == WORDS, "the home calls the office", 15)
    sites.let_go("shop")


def test_check_doctor_and_trace_explain_the_paths(sites: Cluster) -> None:
    tasks, public = tasks_of(sites), sites.lab.public_address(CLOUD)
    trace = sites.fairway("net", "trace", tasks[HOME]["id"], tasks[OFFICE]["address"]).stdout
    check = sites.fairway("check", host=CLOUD, ok=False).stdout
    doctor = sites.fairway("doctor", "--all", ok=False).stdout
    logging.info("%s", "\n".join((trace, check, doctor, sites.fairway("node", "ls").stdout)))
    assert "through WireGuard, relayed by host-1; MTU 1390" in trace
    assert f"host-3 and host-4 through the WireGuard tunnel kept open to {public}, MTU 1390" in check
    assert "host-4 through WireGuard, relayed by host-1, MTU 1390" in doctor and "data plane:" not in doctor


def test_tasks_do_not_reach_the_daemons_through_the_tunnel(sites: Cluster) -> None:
    addresses = f"198.19.0.1 198.19.0.3 {sites.lab.public_address(RENTED)}"
    script = f"for a in {addresses}; do nc -w 2 $a 7443 </dev/null; echo $?; done"
    assert sites.fairway("exec", tasks_of(sites)[HOME]["id"], "sh", "-c", script).stdout.split() == ["1"] * 3


def test_a_home_router_with_a_new_address_is_back_within_30_seconds(sites: Cluster) -> None:
    before = tasks_of(sites)
    with only_encrypted(sites):
        sites.lab.renumber("home")
        began = time.monotonic()
        for host in (CLOUD, RENTED, OFFICE):
            sites.wait(lambda host=host: fetches(sites, host, HOME), f"{host} reaches the home", 30)
        assert sites.fairway("exec", before[HOME]["id"], "echo", "here", host=RENTED).stdout == "here\n"
        seconds = time.monotonic() - began
    logging.info("the home was back after %.1f s", seconds)
    assert tasks_of(sites) == before


def test_nothing_leaves_in_the_clear_while_a_tunnel_is_missing(sites: Cluster) -> None:
    with only_encrypted(sites):
        sites.lab.run_in(RENTED, ["ip", "link", "delete", "fwx1"])
        sites.lab.reboot(OFFICE)
        sites.wait_steady()
        wait_all_reached(sites)


def test_another_host_relays_once_it_is_preferred(sites: Cluster) -> None:
    sites.fairway("node", "label", RENTED, "relay=true")
    sites.wait(lambda: "relayed by host-2" in sites.fairway("check", host=HOME, ok=False).stdout, "host-2 relays")
    sites.wait(lambda: fetches(sites, HOME, OFFICE), "the homes reach each other", 20)


def test_a_relay_with_a_closed_firewall_and_a_new_daemon_goes_on(sites: Cluster) -> None:
    rules = "priority 0; policy drop; ct state established accept; iif lo accept;"
    closed = "".join(f"chain {each} {{ type filter hook {each} {rules} }}; " for each in ("input", "forward"))
    sites.lab.run_in(RENTED, ["nft", f"table inet other {{ {closed} }}"])
    try:
        sites.lab.renumber("office")
        sites.wait(lambda: fetches(sites, HOME, OFFICE), "the homes reach each other", 30)
        sites.restart(RENTED)
        assert fetches(sites, RENTED, HOME, OFFICE) and fetches(sites, HOME, OFFICE)
    finally:
        sites.lab.run_in(RENTED, ["nft", "delete table inet other"])


def test_check_names_the_port_that_another_program_has(sites: Cluster) -> None:
    script = f"""import socket, subprocess, sys
subprocess.run(["ip", "link", "delete", "fwx1"])
taken = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
while True:
    try:
        taken.bind(("", {SITE_PORT}))
        break
    except OSError:
        subprocess.run(["ip", "link", "delete", "fwx1"], stderr=subprocess.DEVNULL)
sys.stdin.read()"""
    with sites.lab.popen(OFFICE, [sys.executable, "-c", script], stdin=subprocess.PIPE):
        words = f"another program has UDP port {SITE_PORT}"
        sites.wait(lambda: words in sites.fairway("check", host=OFFICE, ok=False).stdout, "check says so", 20)
    sites.wait_steady()
    sites.wait(lambda: fetches(sites, HOME, OFFICE), "the tunnel is back")


def test_a_second_host_behind_the_same_router_joins_through_the_learner(sites: Cluster) -> None:
    lab, token = sites.lab, sites.json("token", "create", "--role", "worker")["text"]
    host = lab.add_host(site="home")
    wait_for_daemon(lab.socket(host), host, lambda: None)
    with only_encrypted(sites):
        sites.fairway("join", lab.public_address(RENTED), "--token", token, "--label", "zone=home", host=host)
        sites.wait(lambda: fetches(sites, host, *HOSTS) and fetches(sites, OFFICE, HOME, host), "all reach all")
        sites.fairway("leave", "--force", host=host)
    assert "198.19." not in lab.run_in(host, ["ip", "route"]).stdout
    lab.remove_host(host)


def test_a_path_that_silently_drops_large_packets_is_measured(sites: Cluster) -> None:
    sites.lab.set_mtu(1400, site="home", silent=True)
    try:
        sites.wait(lambda: fetches(sites, HOME, *HOSTS) and fetches(sites, OFFICE, HOME), "large packets arrive")
        assert len(sites.fairway("exec", tasks_of(sites)[HOME]["id"], "cat", "/www/big").stdout) == FILE_BYTES
        logging.info("%s", sites.fairway("check", host=HOME, ok=False).stdout)
    finally:
        sites.lab.set_mtu(1500, site="home")


def test_encryption_between_hosts_runs_inside_of_the_tunnel(sites: Cluster) -> None:
    with only_encrypted(sites):
        sites.fairway("net", "encryption", "set", "wireguard")
        sites.wait(lambda: sites.json("net", "encryption", "status")["settled"], "hosts encrypt")
        wait_all_reached(sites)
