"""What receivers hear of alerts while hosts and leaders fail. The requests end in a stand-in for the HTTP client."""

from __future__ import annotations

import itertools
import re
import shlex
from pathlib import Path

import pytest

from daemon.leader.loops import Failure
from daemon.monitoring.webhooks.delivery_result import DeliveryResult
from proto.webhooks_pb2 import Notice, Webhook
from tests.simulated.access.accounts import add_account, add_tenant, grant
from tests.simulated.receivers import Receivers, create
from tests.simulated.world.cluster import Cluster

APP = """
name: shop
x-web: &web {image: "static-web:1", init: true, deploy: {replicas: 3}}
services:
  web: *web
  api: *web
  pinned: {<<: *web, deploy: {placement: {constraints: [node.hostname == HOST]}}}
"""
FAILING_JOB = """
name: batch
services:
  job:
    image: static-web:1
    command: [sh, -c, "echo no space; exit 3"]
    deploy: {mode: replicated-job, restart_policy: {condition: none}}
"""


def fail_a_job(cluster: Cluster) -> None:
    cluster.load_image()
    cluster.deploy(FAILING_JOB, ok=False)


@pytest.mark.parametrize("led", [pytest.param(False, marks=pytest.mark.release), True])
def test_a_power_cut_is_one_message_and_the_return_another(cluster: Cluster, receivers: Receivers, led: bool) -> None:
    lost = cluster.wait_leader() if led else cluster.followers()[0]
    cluster.load_image()
    cluster.deploy(APP.replace("HOST", lost.name))
    create(cluster, "chat")
    lost.cut_power()
    cluster.sleep(240)  # until the pinned service and the majority have their alerts too
    assert receivers.titles("chat") == [f"[CRITICAL] host-down {lost.name}"]
    lost.power_on()
    cluster.wait_steady()
    cluster.fairway("raft", "transfer")
    cluster.sleep(90)
    assert receivers.titles("chat")[1:] == [f"[RESOLVED] host-down {lost.name}"]
    assert not len(cluster.store.table(Notice))


@pytest.mark.release
def test_maintenance_of_all_hosts_sends_nothing(cluster: Cluster, receivers: Receivers) -> None:
    cluster.load_image()
    cluster.deploy(APP.replace("HOST", "host-2"))
    create(cluster, "chat")
    for host in cluster.hosts:
        host.kernel.shell.boot_s = 50.0
    cluster.fairway("maintenance", "run", "--command", "true", "--reboot", "--allow-downtime", "--detach")
    cluster.wait(lambda: all(host.boots == 2 for host in cluster.hosts), "all have rebooted", 600)
    cluster.sleep(100)
    assert cluster.json("maintenance", "show")["state"] == "done" and not receivers.tried_s["chat"]


def test_the_next_leader_sends_what_is_owed_and_nothing_twice(cluster: Cluster, receivers: Receivers) -> None:
    create(cluster, "chat")
    create(cluster, "busy")
    receivers.failure["busy"] = DeliveryResult("it answers with status 429", may_retry=True, retry_after_s=20)
    fail_a_job(cluster)
    cluster.wait(lambda: len(receivers.tried_s["busy"]) == 2, "it is tried again")
    assert receivers.tried_s["busy"][1] - receivers.tried_s["busy"][0] >= 20
    assert "status 429" in cluster.fairway("webhook", "ls").stdout
    assert "webhook busy: it answers with status 429" in cluster.fairway("doctor", ok=False).stdout
    cluster.wait_leader().kill_daemon()
    receivers.failure.clear()
    cluster.sleep(8)
    cluster.make_whole()
    cluster.sleep(10)
    assert receivers.bodies["chat"] == receivers.bodies["busy"] and len(receivers.bodies["chat"]) == 1
    assert "| no space" in receivers.bodies["chat"][0]["text"]
    assert "429" not in cluster.fairway("webhook", "ls").stdout


def test_a_message_that_is_under_way_as_the_leader_dies_is_repeated_with_its_id(
    cluster: Cluster, receivers: Receivers
) -> None:
    create(cluster, "program", "json", "--event", "alert.job-failed")
    leader = cluster.wait_leader()
    receivers.on_taken = lambda: cluster.simulation.later(0.01, leader.cut_power) if leader.daemon_runs else None
    fail_a_job(cluster)
    cluster.sleep(40)
    first, second = receivers.bodies["program"]
    assert first["id"] == second["id"]


def test_alertmanager_hears_again_of_what_still_fires(single: Cluster, receivers: Receivers) -> None:
    create(single, "manager", "alertmanager")
    fail_a_job(single)
    single.wait(lambda: receivers.bodies["manager"], "it is sent")
    single.sleep(5)
    before = [each.meta.version for each in single.store.table(Notice)]
    single.wait(lambda: len(receivers.bodies["manager"]) == 3, "it is repeated", 130)
    assert all(59 < later - earlier < 65 for earlier, later in itertools.pairwise(receivers.tried_s["manager"]))
    assert [each.meta.version for each in single.store.table(Notice)] == before


def test_the_heartbeat_needs_a_majority_and_no_critical_alert(cluster: Cluster, receivers: Receivers) -> None:
    def beats(seconds: float) -> int:
        before = len(receivers.bodies["beat"])
        cluster.sleep(seconds)
        return len(receivers.bodies["beat"]) - before

    create(cluster, "beat", "heartbeat", "--every", "10s")
    assert beats(25) == 3
    one, other = cluster.followers()
    cluster.links.partition([one])
    other.cut_power()
    assert beats(20) == 0
    cluster.links.heal()
    cluster.wait_stored(lambda: any("host-down" in each.problem for each in cluster.store.table(Webhook)), "it stops")
    assert beats(20) == 0
    cluster.fairway("alert", "silence", other.name)
    assert beats(25) >= 2
    cluster.wait_leader().daemon.parts.voter.leading().failing["some loop"] = Failure(0, "it fails")
    cluster.sleep(1)
    assert beats(10) == 0


def test_alert_test_reports_each_answer_and_tenants_keep_to_their_own(single: Cluster, receivers: Receivers) -> None:
    assert "no webhook gets alerts" in single.fairway("alert", "test", ok=False).stderr
    add_tenant(single, "red")
    rita, dev = add_account(single, "rita", grant("admin", "red")), add_account(single, "dev", grant("developer"))
    create(single, "chat")
    create(single, "gone", "discord")
    create(single, "beat", "heartbeat")
    create(rita, "red", "json", "--event", "alert")
    receivers.failure["gone"] = DeliveryResult("it answers with status 404", response_text="Unknown Webhook")
    done = single.fairway("alert", "test", ok=False)
    assert done.returncode == 1 and done.stdout.splitlines() == [
        "chat (slack): delivered, status 200: ok",
        "gone (discord): FAILED, it answers with status 404: Unknown Webhook",
    ]
    assert [(each["name"], each["delivered"]) for each in rita.json("alert", "test")] == [("red", True)]
    assert [each["status"] for each in receivers.bodies["red"]] == ["firing", "resolved"]
    assert "there is no webhook 'chat'" in rita.fairway("alert", "test", "chat", ok=False).stderr
    assert "lacks the right 'admin'" in dev.fairway("alert", "test", "chat", ok=False).stderr
    fail_a_job(single)
    single.wait(lambda: len(receivers.bodies["chat"]) == 2, "the cluster's webhook gets the alert")
    single.sleep(5)
    assert len(receivers.bodies["red"]) == 2


def test_the_commands_in_the_docs_create_webhooks(single: Cluster, receivers: Receivers) -> None:
    page = (Path(__file__).parents[2] / "docs/reference/webhooks.md").read_text()
    commands = re.findall(
        r"^    fairway webhook create \S+ (.*?)(?: < (\w+)| <<'END'\n((?s:.*?))END)?(?: +#.*)?$", page, re.M
    )
    for number, (options, file, text) in enumerate(commands):
        given = text or ("https://chat.invalid" if file == "url" else "secret")
        assert not single.fairway("webhook", "create", f"n{number}", *shlex.split(options), stdin=given).stderr
    listed = single.json("webhook", "ls")
    assert {f"TYPE_{each['type'].upper()}" for each in listed} == set(Webhook.Type.keys())
    assert not any(value for each in listed for name, value in each.items() if name.startswith("sealed"))
