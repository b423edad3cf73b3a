"""Hosts with the same two files join by a real DNS server and by real mDNS, also if they start before the cluster."""

from __future__ import annotations

import contextlib
import json
import subprocess
from collections.abc import Iterator

import pytest

from lab import formation
from lab.cluster import Lab
from lab.debian_packages import library_folders, unpack_packages
from tests.lab.lab_fixtures import wait_until
from tests.system.conftest import make_lab

pytestmark = [pytest.mark.lab, pytest.mark.release]

FIRST, JOINING, STRANGER = "host-1", ["host-2", "host-3", "host-4"], "host-5"


@contextlib.contextmanager
def waiting_hosts(count: int, settings: str, **options: object) -> Iterator[Lab]:
    tables = {f"host-{number + 1}": f"[join]\n{settings}" for number in range(count)}
    with make_lab(count, settings=tables, form=False, **options) as lab:
        try:
            for host in lab.hosts():
                formation.wait_for_daemon(lab.socket(host), host, lambda: None)
                wait_status(lab, host, "waits for a token in /etc/fairway/join-token")
            yield lab
        finally:
            for host in lab.hosts():
                print(host, lab.paths.log(host, "fairwayd").read_text()[-3000:], sep="\n")  # noqa: T201


def wait_status(lab: Lab, host: str, words: str) -> None:
    wait_until(lambda: words in lab.run_in(host, ["fairway", "status"], check=False).stdout, f"{host} says: {words}")


def found_cluster(lab: Lab, host: str, role: str = "worker") -> str:
    lab.run_in(host, ["fairway", "init", "--no-context", "--address", lab.address(host)])
    return lab.run_in(host, ["fairway", "token", "create", "--role", role, "-q"]).stdout


def give_token(lab: Lab, token: str, hosts: list[str]) -> None:
    for host in hosts:
        lab.run_in(host, ["sh", "-c", "umask 077; cat > /etc/fairway/join-token"], input=token)


def nodes(lab: Lab, host: str = FIRST) -> list[dict[str, str]]:
    return json.loads(lab.run_in(host, ["fairway", "status", "-o", "json"]).stdout)["nodes"]


@contextlib.contextmanager
def dns_server(lab: Lab, name: str, addresses: list[str]) -> Iterator[None]:
    tree = unpack_packages("dnsmasq", ["dnsmasq-base"])
    libraries = ":".join(map(str, library_folders(tree)))
    options = ["--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/test/"]
    records = [f"--host-record={name},{address}" for address in addresses]
    command = ["env", f"LD_LIBRARY_PATH={libraries}", str(tree / "usr/sbin/dnsmasq"), *options, *records]
    with lab.popen("dns", command, stdin=subprocess.DEVNULL) as server:
        try:
            yield
        finally:
            server.terminate()


def test_three_voters_join_by_a_name_with_several_records() -> None:
    with waiting_hosts(4, 'addresses = ["voters.fairway.test"]\nlabels = ["rack=a"]\n') as lab:
        resolver = lab.address(lab.client("dns"))
        for host in JOINING:
            lab.run_in(host, ["sh", "-c", f"rm -f /etc/resolv.conf; echo nameserver {resolver} > /etc/resolv.conf"])
        give_token(lab, found_cluster(lab, FIRST, "voter"), JOINING)
        wait_status(lab, JOINING[0], "the name voters.fairway.test cannot be resolved")
        with dns_server(lab, "voters.fairway.test", ["10.99.0.99", *map(lab.address, lab.hosts())]):
            formation.wait_until_ready(lab.socket(FIRST), 4)
        assert [view["node"]["meta"]["labels"] for view in nodes(lab)] == [{"rack": "a"}] * 4
        assert ":5353" not in lab.run_in(FIRST, ["ss", "-Hlun"]).stdout


@pytest.mark.parametrize("ipv6", [False, True])
def test_three_workers_join_on_a_lan_that_has_another_cluster(ipv6: bool) -> None:
    with waiting_hosts(5, 'addresses = ["lan"]\nannounce = true\n', ipv6_underlay=ipv6) as lab:
        bridge = "ip link add docker0 up type bridge; ip address add 172.17.0.1/16 dev docker0"
        for host in (FIRST, JOINING[0]):
            lab.run_in(host, ["sh", "-ec", bridge])
        token = found_cluster(lab, FIRST)
        lab.kill(FIRST)
        found_cluster(lab, STRANGER)
        give_token(lab, token, JOINING)
        wait_status(lab, JOINING[0], "this token belongs to another cluster")
        lab.start(FIRST)
        lab.run_in(FIRST, ["sh", "-ec", bridge])
        formation.wait_until_ready(lab.socket(FIRST), 4)
        assert [view["node"]["address"] for view in nodes(lab)] == [lab.address(host) for host in (FIRST, *JOINING)]
        assert len(nodes(lab, STRANGER)) == 1
        assert ":5353" not in lab.run_in(JOINING[0], ["ss", "-Hlun"]).stdout
