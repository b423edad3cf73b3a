"""The leadership goes where an operator wants it, and changes go on at once."""

from __future__ import annotations

import os
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from cli.failure import EXIT_OK
from proto.control_pb2 import ListNodesRequest
from proto.control_pb2_grpc import ControlStub
from tests.system import steadiness
from tests.system.cluster import COMMAND_SECONDS_MAX, Cluster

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


def test_another_host_leads_when_it_is_asked_to(cluster: Cluster) -> None:
    former = cluster.leader()
    wanted = next(host for host in cluster.lab.hosts() if host != former)
    asked = next(host for host in cluster.lab.hosts() if host not in (former, wanted))
    said = cluster.fairway("raft", "transfer", wanted, host=asked).stdout
    assert said == f"{wanted} is now the leader, instead of {former}.\n"
    cluster.fairway("node", "label", wanted, "led=yes", host=asked)  # the new leader takes changes
    cluster.wait(lambda: {cluster.leader(host) for host in cluster.lab.hosts()} == {wanted}, "all know who leads")
    assert "is already the leader" in cluster.fairway("raft", "transfer", wanted).stdout
    term = cluster.json("raft", "status")["term"]
    moved = cluster.json("raft", "transfer")  # to whichever
    assert moved["former_name"] == wanted != moved["leader_name"]
    cluster.fairway("node", "label", wanted, "led-")
    assert cluster.json("raft", "status")["term"] > term
    nobody = cluster.fairway("raft", "transfer", "host-9", ok=False)
    assert nobody.returncode != EXIT_OK and "there is no node 'host-9'" in nobody.stderr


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


def test_a_leader_that_was_frozen_passes_on_the_reads_that_waited_for_it(cluster: Cluster) -> None:
    former = cluster.leader()
    other = next(host for host in cluster.lab.hosts() if host != former)
    with steadiness.channel_to(cluster.lab, former) as channel:
        ask, request = ControlStub(channel).ListNodes, ListNodesRequest()
        process = cluster.lab.process_ids(former)["fairwayd"]
        waiting = [ask.future(request, timeout=COMMAND_SECONDS_MAX) for _ in range(200)]
        waiting[0].result()
        os.kill(process, signal.SIGSTOP)
        try:
            cluster.wait(lambda: cluster.leader(other) != former, "another host leads")
        finally:
            os.kill(process, signal.SIGCONT)
        assert {len(each.result().nodes) for each in waiting} == {3}


def test_reads_go_on_while_the_leader_is_lost(cluster: Cluster) -> None:
    former = cluster.leader()
    asked = next(host for host in cluster.lab.hosts() if host != former)
    cluster.lab.restart_daemon(former)
    for _ in range(20):
        assert former in cluster.fairway("node", "ls", host=asked).stdout
    cluster.make_whole()


def test_a_change_right_after_the_leader_was_lost_waits_for_the_next_one(cluster: Cluster) -> None:
    former = cluster.leader()
    asked = next(host for host in cluster.lab.hosts() if host != former)
    cluster.lab.restart_daemon(former)
    cluster.fairway("node", "label", asked, "waited=yes", host=asked)
    cluster.fairway("node", "label", asked, "waited-", host=asked)
