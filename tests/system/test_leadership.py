"""Changes of leader that need real sockets or signals. The others are in tests/simulated/test_leadership.py."""

from __future__ import annotations

import os
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from cli.failure import EXIT_OK
from tests.system.cluster import Cluster

pytestmark = pytest.mark.lab

RECEIVER = """
import http.server, sys
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        print(self.rfile.read(int(self.headers["Content-Length"])).decode(), flush=True)
        self.send_response(200)
        self.end_headers()
http.server.HTTPServer((sys.argv[1], 8099), Handler).serve_forever()
"""


def test_whoever_leads_sends_events_to_webhooks(cluster: Cluster, tmp_path: Path) -> None:
    client = cluster.lab.client()
    address, got = cluster.lab.address(client), tmp_path / "got"
    with got.open("w") as output:
        receiver = cluster.lab.popen(client, [sys.executable, "-c", RECEIVER, address], stdout=output)
    try:
        cluster.fairway("webhook", "create", "team", "--url", f"http://{address}:8099/key", "--event", "network")
        cluster.wait(lambda: "webhook team created" in got.read_text(), "the webhook works")
        cluster.fairway("raft", "transfer")
        cluster.fairway("network", "create", "hooked")
        cluster.wait(lambda: "network hooked created" in got.read_text(), "the next leader sends events too")
    finally:
        receiver.kill()
        receiver.wait()
        cluster.fairway("webhook", "rm", "team", ok=False)
        cluster.fairway("network", "rm", "hooked", ok=False)


def test_what_a_frozen_leader_was_asked_is_asked_of_the_next_one(cluster: Cluster) -> None:
    former = cluster.leader()
    asked, other = (host for host in cluster.lab.hosts() if host != former)
    process = cluster.lab.restart_daemon(former, number=signal.SIGSTOP)
    try:
        with ThreadPoolExecutor() as threads:
            listed = threads.submit(cluster.fairway, "node", "ls", host=asked)
            changed = threads.submit(cluster.fairway, "node", "label", other, "frozen=no", host=asked, ok=False)
            assert other in listed.result().stdout
            said = changed.result()
        assert said.returncode == EXIT_OK or "whether this was done is not known" in said.stderr, said.stderr
        assert cluster.leader(asked) != former
        assert "Stream removed" not in cluster.fairway("status", host=asked).stdout
    finally:
        os.kill(process, signal.SIGCONT)
    cluster.wait(lambda: len({cluster.leader(host) for host in cluster.lab.hosts()}) == 1, "all know who leads")
    labels = next(v["node"]["meta"] for v in cluster.json("node", "ls") if v["node"]["meta"]["name"] == other).get(
        "labels", {}
    )
    if said.returncode == EXIT_OK or "frozen" in labels:  # in doubt, it may have been done or not
        cluster.fairway("node", "label", other, "frozen-", host=asked)
