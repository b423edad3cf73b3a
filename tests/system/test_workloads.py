"""Container settings and `fairway run` on real hosts."""

from __future__ import annotations

import json
from collections.abc import Callable

import pytest

from tests.system.cluster import Cluster, run_in_task

pytestmark = pytest.mark.lab

Deploy = Callable[[str], str]
BASE = 'x-base: &base {image: "static-web:1", init: true, stop_grace_period: 1s}\n'
# A server of the gRPC health protocol with nothing but a socket: one connection is one question.
GRPC_HEALTH = """
import os, socket, struct
def frame(kind, flags, stream, data=b""):
    return struct.pack(">I", len(data))[1:] + bytes([kind, flags]) + struct.pack(">I", stream) + data
def field(name, value):
    return b"\\x00" + bytes([len(name)]) + name + bytes([len(value)]) + value
def answer(conn):
    stream = conn.makefile("rb")
    stream.read(24)
    conn.sendall(frame(4, 0, 0) + frame(4, 1, 0))
    while True:
        head = stream.read(9)
        stream.read(int.from_bytes(head[:3], "big"))
        if head[3] == 0:
            break
    number = int.from_bytes(head[5:], "big")
    state = b"\\x08\\x02" if os.path.exists("/tmp/down") else b"\\x08\\x01"
    conn.sendall(frame(1, 4, number, b"\\x88" + field(b"content-type", b"application/grpc")))
    conn.sendall(frame(0, 0, number, b"\\x00" + struct.pack(">I", 2) + state))
    conn.sendall(frame(1, 5, number, field(b"grpc-status", b"0")))
    stream.read(1)
with socket.create_server(("", 9000)) as server:
    while True:
        conn, _ = server.accept()
        conn.settimeout(3)
        try:
            answer(conn)
        except (OSError, IndexError):
            pass
        conn.close()
"""


def test_keys_of_a_container_that_only_its_inside_shows(cluster: Cluster, deployed: Deploy) -> None:
    app = deployed(f"""
{BASE}
configs: {{health: {{content: {json.dumps(GRPC_HEALTH)}}}}}
services:
  box:
    <<: *base
    pids_limit: 40
    cap_drop: [ALL]
    cap_add: [NET_ADMIN]
    annotations: {{org.example.team: shop}}
    healthcheck: {{test: "test -e /tmp/seen || touch /tmp/seen", interval: 200ms, retries: 1000}}
    deploy: {{replicas: 1}}
  plain:
    <<: *base
    healthcheck: {{disable: true}}
  health:
    <<: *base
    image: shop-api:1
    command: [python3, /health]
    configs: [health]
    deploy: {{replicas: 2}}
    x-fairway: {{probes: {{ready: {{grpc: {{port: 9000}}, interval: 200ms}}}}}}
  foreign: {{<<: *base, platform: linux/s390x, deploy: {{replicas: 0}}}}
  graphics: {{<<: *base, gpus: 2, deploy: {{replicas: 0}}}}
""")
    box = f"{app}/box"
    assert "CapEff:\t0000000000001000" in run_in_task(cluster, box, "cat", "/proc/1/status")
    forked = cluster.fairway("exec", box, "--", "sh", "-c", "for i in $(seq 60); do sleep 3 & done", ok=False)
    assert "fork" in forked.stderr
    seen = ("exec", box, "--", "test", "-e", "/tmp/seen")
    cluster.wait(lambda: cluster.fairway(*seen, ok=False).returncode == 0, "there is room for a process again")
    assert cluster.serving(f"{app}/plain") and len(cluster.serving(f"{app}/health")) == 2
    run_in_task(cluster, f"{app}/health.1", "touch", "/tmp/down")
    cluster.wait(lambda: len(cluster.serving(f"{app}/health")) == 1, "one says that it does not serve")
    (task,) = cluster.tasks(box)
    host = cluster.node_names()[task["node_id"]]
    kept = cluster.lab.run_in(host, ["ctr", "-n", "fairway", "containers", "info", task["meta"]["id"]]).stdout
    assert json.loads(kept)["Spec"]["annotations"]["org.example.team"] == "shop"
    cluster.fairway("scale", f"{app}/foreign=1", f"{app}/graphics=1")
    cluster.wait(lambda: "s390x" in cluster.pending_reasons(f"{app}/foreign"), "no host has that architecture")
    cluster.wait(lambda: "nvidia.com/gpu" in cluster.pending_reasons(f"{app}/graphics"), "no host has such devices")


def test_run_gives_back_what_the_command_wrote_and_its_exit_status(cluster: Cluster, deployed: Deploy) -> None:
    app = deployed(f"{BASE}services:\n  box: {{<<: *base, environment: {{WHO: box}}}}")
    ran = cluster.fairway("run", f"{app}/box", "--", "sh", "-c", "echo I am like $WHO; echo oh >&2; exit 7", ok=False)
    assert (ran.returncode, ran.stdout, ran.stderr) == (7, "I am like box\n", "oh\n")
    alone = cluster.fairway("run", "static-web:1", "--", "sh", "-c", "seq 1000")
    assert alone.stdout.split() == [str(number) for number in range(1, 1001)]
    assert cluster.fairway("run", "static-web:1", "--", "no-such-program", ok=False).returncode in (125, 127)
    cluster.wait(lambda: len(cluster.json("ps", "-a")) == 1, "nothing is left of them")
    cluster.wait(lambda: cluster.fairway("ls", "-q").stdout.split() == [app], "and no app")
