"""Contexts on real hosts: through OpenSSH, and with a certificate that is renewed over real TLS."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator

import pytest

from connection import contexts
from tests.system.cluster import Cluster
from tests.system.openssh import PORT, Laptop, laptop_with_ssh
from tests.system.terminal import Client

pytestmark = pytest.mark.lab

APP = """
name: by-ssh
services:
  web: {image: "static-web:1", init: true}
"""
CONNECTIONS = 12  # more than the logins that sshd takes at once
FETCH_ALL = """
import socket, sys
clients = [socket.create_connection(("127.0.0.1", int(sys.argv[1])), 30) for _ in range(int(sys.argv[2]))]
for client in clients:
    client.sendall(b"GET / HTTP/1.0\\r\\n\\r\\n")
print(sum(client.recv(100).startswith(b"HTTP/") for client in clients))
"""
# Like `ufw limit`, it refuses the sixth connection.
CONNECTION_LIMIT = f"""table inet limited {{ chain input {{
    type filter hook input priority 0
    tcp dport {PORT} tcp flags syn limit rate over 1/hour burst 5 packets reject with tcp reset
}}; }}"""
AFTER_INTERRUPT = "trap 'exit 7' INT; echo waiting; while :; do sleep 0.1; done"


@pytest.fixture(scope="module")
def laptop(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Laptop]:
    with laptop_with_ssh(cluster, tmp_path_factory.mktemp("ssh")) as made:
        yield made


class Output(Client):
    def __init__(self, child: subprocess.Popen[bytes]) -> None:
        super().__init__(child, child.stdout.fileno())

    def write(self, text: str) -> None:
        raise NotImplementedError


def test_commands_and_streams_work_through_ssh_and_sudo(cluster: Cluster, laptop: Laptop) -> None:
    laptop.fairway("context", "add", "by-ssh", "ssh://prod")
    (laptop.folder / "compose.yaml").write_text(APP)
    (sent := laptop.folder / "sent").write_bytes(os.urandom(3 << 20))
    try:
        logins = laptop.logins()
        laptop.fairway("deploy", str(laptop.folder / "compose.yaml"), "--settle", "0s")
        assert laptop.logins() == logins + 1
        laptop.fairway("cp", str(sent), "by-ssh/web:/sent")
        echoed = laptop.fairway("exec", "-i", "by-ssh/web", "--", "cat", "/sent", "-", input=b"end", text=False)
        assert (echoed.stdout, echoed.stderr) == (sent.read_bytes() + b"end", b"")

        with laptop.started("exec", "by-ssh/web", "--", "sh", "-c", AFTER_INTERRUPT) as child:
            Output(child).expect("waiting")
            os.killpg(child.pid, signal.SIGINT)  # as Ctrl-C, which reaches ssh too
            assert child.wait(30) == 7

        logins = laptop.logins()
        with laptop.started("port-forward", "by-ssh/web", "0:8000") as child:
            (output := Output(child)).expect("port 8000")
            port = re.findall(rb":(\d+) ->", output.seen)[0].decode()
            fetched = cluster.lab.run_in("client", [sys.executable, "-c", FETCH_ALL, port, str(CONNECTIONS)])
            assert int(fetched.stdout) == CONNECTIONS and laptop.logins() == logins + 1

        with laptop.started("logs", "-f", "--tail", "0", "by-ssh/web") as child:
            output = Output(child)

            def follows() -> bool:
                cluster.fairway("exec", "by-ssh/web", "--", "sh", "-c", "echo followed > /proc/1/fd/1")
                return bool(output.look(1))

            cluster.wait(follows, "the log is followed")
            output.expect("followed")
        cluster.wait(lambda: not laptop.leftovers(), "killed commands have left nothing")
    finally:
        cluster.let_go("by-ssh")


@pytest.mark.release
def test_ssh_failures_name_their_cause(cluster: Cluster, laptop: Laptop) -> None:
    for url, cause in (
        ("ssh://stranger", "Host key verification failed"),
        (laptop.url("unknown"), "Permission denied"),
        (laptop.url("nothing"), "fairway is not installed there"),
        (laptop.url("bob"), "bob ALL=(root) NOPASSWD: /usr/local/bin/fairway context dial-stdio"),
        (laptop.url("root") + "/run/none.sock", "no fairwayd listens on /run/none.sock"),
    ):
        failed = laptop.fairway("--context", url, "ls", check=False)
        assert failed.returncode == 3 and cause in failed.stderr, failed.stderr
    cluster.wait(lambda: not laptop.leftovers(), "nothing is left")


def test_a_shared_ssh_connection_outlives_the_command(laptop: Laptop) -> None:
    logins = laptop.logins()
    try:
        for _ in range(2):
            assert "host-3" in laptop.fairway("--context", "ssh://shared", "node", "ls").stdout
        assert laptop.logins() == logins + 1
    finally:
        laptop.lab.run_in("client", ["ssh", "-O", "exit", "shared"], env=laptop.environment, check=False)


def test_commands_stay_below_a_limit_on_connections(cluster: Cluster, laptop: Laptop) -> None:
    url = laptop.url("anna")
    cluster.lab.run_in("host-1", ["nft", CONNECTION_LIMIT])
    try:
        logins = laptop.logins()
        for _ in range(7):
            laptop.fairway("--context", url, "ls")
        assert laptop.logins() == logins + 1
        for _ in range(4):
            cluster.lab.run_in("client", ["ssh", url, "true"], env=laptop.environment)
        refused = laptop.fairway("--context", "ssh://prod", "ls", check=False)
        assert refused.returncode == 3 and "`ufw limit`" in refused.stderr and "ControlPersist" in refused.stderr
    finally:
        cluster.lab.run_in("host-1", ["nft", "delete table inet limited"])


@pytest.mark.release
def test_a_command_logs_in_again_if_the_shared_connection_has_died(cluster: Cluster, laptop: Laptop) -> None:
    laptop.fairway("--context", laptop.url("root"), "ls")
    connections = cluster.lab.run_in("host-1", ["ss", "-Htn", "state", "established", f"sport = {PORT}"]).stdout
    ports = ", ".join(line.split()[3].rpartition(":")[2] for line in connections.splitlines())
    rule = f"type filter hook input priority 0; tcp sport {{ {ports} }} drop;"
    cluster.lab.run_in("host-1", ["nft", f"table inet forgotten {{ chain input {{ {rule} }}; }}"])
    try:
        logins = laptop.logins()
        for _ in range(2):
            laptop.fairway("--context", laptop.url("root"), "ls")
        assert laptop.logins() == logins + 1
    finally:
        cluster.lab.run_in("host-1", ["nft", "delete table inet forgotten"])


def test_root_creates_a_context_through_ssh(cluster: Cluster, laptop: Laptop) -> None:
    made = json.loads(laptop.fairway("--context", laptop.url("root"), "context", "create", "own", "-o", "json").stdout)
    assert "host-3" in laptop.fairway("--context", "own", "node", "ls").stdout
    assert made["admin"] in cluster.fairway("auth", "ls").stdout
    cluster.fairway("auth", "revoke", made["admin"])
    cluster.wait(lambda: "revoked" in laptop.fairway("--context", "own", "ls", check=False).stderr, "it is refused")


def test_the_first_context_learns_the_voters_and_gets_a_new_key(cluster: Cluster, laptop: Laptop) -> None:
    folder, formed = laptop.folder / "config", cluster.formed
    pem = {
        "certificate": formed.operator_certificate_pem,
        "key": formed.operator_private_key_pem,
        "ca": formed.ca_certificate_pem,
    }
    contexts.add(contexts.read(folder), "first", [f"{laptop.address}:7443"], pem)
    exported = json.loads(laptop.fairway("context", "export", "first").stdout)
    assert exported["addresses"] == [f"{cluster.lab.address(host)}:7443" for host in cluster.lab.hosts()]
    assert exported["pem"]["key"].encode() != pem["key"]
    laptop.fairway("--context", "first", "ls")
