"""Fairway beside other programs of its hosts: each keeps what it has."""

from __future__ import annotations

import sys
from collections.abc import Callable

import pytest

from tests.system.cluster import Cluster
from tests.system.own_program import own_program

pytestmark = [pytest.mark.lab, pytest.mark.release]

Deploy = Callable[[str], str]
ASK = """
import socket, sys
with socket.create_connection((sys.argv[1], int(sys.argv[2])), 2) as connection:
    connection.sendall(b"GET / HTTP/1.0\\r\\n\\r\\n")
    print(connection.recv(100).decode())
"""


def ask(cluster: Cluster, host: str, port: int) -> str:
    """What the first bytes are that a client outside of the cluster gets."""
    command = [sys.executable, "-c", ASK, cluster.lab.address(host), str(port)]
    return cluster.lab.run_in("client", command, check=False).stdout.strip()


def test_ports_of_the_host_s_own_programs_stay_theirs(cluster: Cluster, deployed: Deploy) -> None:
    service = 'services:\n  web: {{image: "static-web:1", stop_grace_period: 1s, ports: ["{}"]}}\n'

    def refused(app: str, port: str) -> str:
        done = cluster.deploy(f"name: {app}\n{service.format(port)}", ok=False)
        return done.stderr if done.returncode else ""

    with own_program(cluster, "host-2", 22):
        cluster.wait(lambda: "listens on it on host-2" in refused("takes-22", "22:8000"), "the deploy is refused")
        assert ask(cluster, "host-2", 22) == "the host's own"
    cluster.remove("takes-22")  # of a deploy that came before the host had told of its program
    for port in ("7443:8000", "7444:8000", "7445:8000"):
        assert "fairwayd listens on it" in refused("takes-fairways", port)
    for port in ("4789:8000/udp", "7447:8000/udp"):
        assert "listens on it on host-1, host-2 and host-3" in refused("takes-fairways", port)
    # A program that comes after the service.
    app = deployed(service.format("8094:8000"))
    cluster.wait(lambda: "HTTP/1" in ask(cluster, "host-1", 8094), "the service answers")
    with own_program(cluster, "host-1", 8094):
        cluster.wait(lambda: ask(cluster, "host-1", 8094) == "the host's own", "the host's program answers")
        cluster.wait(lambda: "HTTP/1" in ask(cluster, "host-2", 8094), "other hosts lead to the service")
        cluster.wait(lambda: "listens on it on host-1" in refused(app, "8094:8000"), "the next deploy is refused")
        findings = cluster.json("doctor", codes=(0, 5, 6))["findings"]
        assert any(
            "listen on published ports" in each["message"] and "8094/tcp" in each["message"] for each in findings
        )
    cluster.wait(lambda: "HTTP/1" in ask(cluster, "host-1", 8094), "the service answers again")
