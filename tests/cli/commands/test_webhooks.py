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
    assert heading.split() == ["WEBHOOK", "HOST", "EVENTS", "ONLY", "APP", "PROBLEM", "TYPE"]
    assert row.split() == ["team", "x.example", "node,", "task.failed", "-", "-", "json"]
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
