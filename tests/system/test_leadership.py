"""Changes of leader that need real sockets or signals. The others are in tests/simulated/test_leadership.py."""

from __future__ import annotations

import json
import os
import signal
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from connection.failure import EXIT_OK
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


BOX = """
services:
  box: {image: static-web:1, command: [sleep, "1000"], stop_grace_period: 0s}
"""


def test_whoever_leads_sends_events_and_audit_records_to_webhooks(
    cluster: Cluster, deployed: Callable[[str], str], tmp_path: Path
) -> None:
    client, app = cluster.lab.client(), deployed(BOX)
    address, got, passphrase = cluster.lab.address(client), tmp_path / "got", tmp_path / "passphrase"
    passphrase.write_text("passphrase of the test\n")
    with got.open("w") as output:
        receiver = cluster.lab.popen(client, [sys.executable, "-c", RECEIVER, address], stdout=output)
    try:
        url = f"http://{address}:8099/key"
        cluster.fairway("webhook", "create", "team", "--url", url, "--event", "network", "--event", "audit")
        cluster.wait(lambda: "webhook team created by" in got.read_text(), "the webhook works")
        cluster.fairway("raft", "transfer")
        cluster.fairway("network", "create", "hooked")
        cluster.wait(lambda: "network hooked created by" in got.read_text(), "the next leader sends events too")

        follower = next(host for host in cluster.lab.hosts() if host != cluster.leader())
        cluster.fairway("exec", "-e", "KEY=hunter2", f"{app}/box", "--", "echo", "--token=hunter2", host=follower)
        cluster.fairway("cp", f"{app}/box:/etc/hosts", str(tmp_path / "hosts"), host=follower)
        cluster.fairway("cp", str(tmp_path / "hosts"), f"{app}/box:/tmp")
        cluster.fairway("backup", "create", str(tmp_path / "backup"), "--passphrase-file", str(passphrase))
        cluster.wait(lambda: "create-backup" in got.read_text() and got.read_text().endswith("\n"), "all has arrived")
        bodies = map(json.loads, got.read_text().splitlines())
        sent = list({each["id"]: each for body in bodies for each in body.get("audit", ())}.values())
        stored = [json.loads(line) for line in cluster.fairway("audit", "-o", "json").stdout.splitlines()]
        first = stored.index(sent[0])
        assert sent == stored[first : first + len(sent)] and "hunter2" not in got.read_text()
        ran, fetched, copied = (each for each in sent if each["app"] == app)
        assert (ran["action"], ran["origin"], ran["command"]) == ("exec", follower, ["echo", "--token=***"])
        assert [each["name"] for each in ran["objects"]] == [f"{app}/box.1"]
        assert (fetched["action"], fetched["details"]["path"]) == ("copy-from", "/etc/hosts")
        assert (copied["action"], copied["details"]["path"]) == ("copy-to", "/tmp")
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
