"""`fairway webhook`: commands that follow from a form."""

from __future__ import annotations

from collections.abc import Callable

from cli.completion_facts import facts
from proto import control_pb2, objects_pb2
from proto.webhooks_pb2 import Webhook
from tests.cli.conftest import Ended
from tests.cli.control_server import ControlServer

Fairway = Callable[..., Ended]


def test_a_webhook_is_created_listed_and_removed(server: ControlServer, fairway: Fairway) -> None:
    team = Webhook(meta=objects_pb2.Meta(name="team"), host="x.example", events=["node", "task.failed"])
    server.on("CreateObject", control_pb2.CreateObjectReply(object=control_pb2.InspectReply(webhooks=[team])))
    ended = fairway(
        "webhook", "create", "team", "--url", "https://x.example/1", "--event", "node", "--event", "task.failed"
    )
    assert (ended.code, ended.out) == (0, "team\n")
    (sent,) = server.asked("CreateObject")[0].object.webhooks
    assert (sent.meta.name, sent.sealed_url, list(sent.events)) == (
        "team",
        b"https://x.example/1",
        ["node", "task.failed"],
    )
    server.on("Inspect", control_pb2.InspectReply(webhooks=[team]))
    heading, row = fairway("webhook", "ls").out.splitlines()
    assert heading.split() == ["WEBHOOK", "HOST", "EVENTS", "ONLY", "APP", "PROBLEM", "TYPE", "CREATED", "BY"]
    assert row.split() == ["team", "x.example", "node,", "task.failed", "-", "-", "json", "-"]
    server.on("RemoveObject", control_pb2.RemoveObjectReply())
    assert fairway("webhook", "rm", "team").out == "team\n"
    assert server.asked("RemoveObject")[0].kind == "webhook"


def test_a_wrong_webhook_is_refused_before_the_cluster_is_asked(server: ControlServer, fairway: Fairway) -> None:
    assert fairway("webhook", "create", "team").code == 2
    ended = fairway("webhook", "create", "Team", "--url", "ftp://x", "--event", "pod")
    assert ended.code == 2
    for words in ("name: 'Team' is not a name", "url: is not a URL like", "event[0]: 'pod' is not all"):
        assert words in ended.err
    assert not server.asked("CreateObject")


def test_completion_knows_webhooks() -> None:
    found = facts()
    assert found["webhook rm"].kinds == "WEBHOOK" and found["webhook create"].values["--app"] == "APP"


def test_a_webhook_on_loopback_is_created_with_a_warning(server: ControlServer, fairway: Fairway) -> None:
    server.on("CreateObject", control_pb2.CreateObjectReply(object=control_pb2.InspectReply(webhooks=[Webhook()])))
    ended = fairway("webhook", "create", "team", "--url", "http://127.1:9000/key")
    assert ended.code == 0 and "fairway allow log-receiver http://127.1:9000`" in ended.err


def test_a_cluster_that_would_ignore_an_option_is_not_sent_it(server: ControlServer, fairway: Fairway) -> None:
    server.on("GetCluster", control_pb2.GetClusterReply(cluster=objects_pb2.Cluster(feature_level=6)))
    for options in (("--type", "slack"), ("--event", "alert"), ("--user", "me", "--password", "pw")):
        ended = fairway("webhook", "create", "team", "--url", "https://x.example/1", *options)
        assert ended.code == 1 and "need feature level 7" in ended.err
    assert "need feature level 7" in fairway("alert", "test").err and not server.asked("CreateObject")


def test_headers_are_repeated_and_a_misspelled_alert_gets_a_warning(server: ControlServer, fairway: Fairway) -> None:
    server.on("GetCluster", control_pb2.GetClusterReply(cluster=objects_pb2.Cluster(feature_level=7)))
    server.on("CreateObject", control_pb2.CreateObjectReply(object=control_pb2.InspectReply(webhooks=[Webhook()])))
    options = ("--header", "A: 1", "--header", "B: 2", "--event", "alert.hostdown")
    assert (
        "no default alert 'hostdown'" in fairway("webhook", "create", "a", "--url", "https://x.example", *options).err
    )
    assert server.asked("CreateObject")[0].object.webhooks[0].sealed_headers == b"A: 1\nB: 2"
    assert "only one of --url and --secret" in fairway("webhook", "create", "a", "--url", "-", "--secret", "-").err
