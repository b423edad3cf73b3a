"""Which alerts a webhook hears of, and in how many messages."""

from __future__ import annotations

from typing import Any

import pytest

from daemon.monitoring.webhooks.alerts_plan import (
    GROUP_INTERVAL_MS,
    UNSENT_KEPT_MS,
    UNSENT_MS_MAX,
    due_messages,
    wants,
    why_no_heartbeat,
)
from proto import objects_pb2 as objects
from proto.alerts_pb2 import Alert
from proto.webhooks_pb2 import Notice, Webhook
from raft.transaction import TransactionBuilder
from tests.daemon.monitoring.webhooks.voter import Leader, alert

CRITICAL = {"severity": "ALERT_SEVERITY_CRITICAL"}


@pytest.fixture
def leader() -> Leader:
    return Leader()


@pytest.fixture
def chat(leader: Leader) -> Webhook:
    return leader.webhook(type="TYPE_SLACK")


def titles(leader: Leader, webhook: Webhook) -> list[str]:
    return [each.title("") for each in leader.take(webhook)]


def ended(leader: Leader, *names: str, **fields: Any) -> Alert:
    return alert(*names, state="STATE_RESOLVED", resolved_unix_ms=leader.model.now_unix_ms, **fields)


def of_app(number: int, **fields: Any) -> Alert:
    return alert("below-replicas", f"shop/web{number}", "default", app="shop", **fields)


def test_a_lost_host_is_one_message_and_its_return_another(leader: Leader, chat: Webhook) -> None:
    shop = leader.webhook(type="TYPE_SLACK", only_app="shop")
    leader.put(alert(), *(of_app(number, group="host-2", explained_by="host-down-host-2") for number in range(50)))
    (message,) = leader.take(chat)
    assert (len(message.firing), len(message.affected)) == (1, 50) and not leader.take(chat)
    assert titles(leader, shop) == ["[WARNING] below-replicas shop/web0 and 49 more"]  # which hears of no hosts
    leader.put(ended(leader))
    assert titles(leader, chat) == ["[RESOLVED] host-down host-2"] and not leader.take(chat)


def test_only_what_was_news_is_resolved(leader: Leader, chat: Webhook) -> None:
    leader.put(alert(silenced_by="1"), alert(subject="host-3", state="STATE_PENDING"), alert(subject="host-4"))
    leader.put(alert(subject="host-4", silenced_by="2"))
    leader.put(ended(leader), ended(leader, "host-down", "host-4"))
    assert not leader.take(chat) and not len(leader.store.table(Notice))


def test_a_silence_delays_an_alert_and_does_not_hide_its_end(leader: Leader, chat: Webhook) -> None:
    leader.put(alert(silenced_by="1"))
    leader.put(alert())
    assert titles(leader, chat) == ["[WARNING] host-down host-2"]
    for silence in ("2", "", "3"):
        leader.model.now_unix_ms += GROUP_INTERVAL_MS
        leader.put(alert(silenced_by=silence))
        assert not leader.take(chat)
    leader.model.apply(TransactionBuilder().delete(next(iter(leader.store.table(Alert)))))
    assert titles(leader, chat) == ["[RESOLVED] host-down host-2"]


def test_what_ended_while_the_receiver_was_down_is_told_for_a_day(leader: Leader, chat: Webhook) -> None:
    late = leader.webhook(type="TYPE_SLACK")
    leader.put(alert())
    leader.put(ended(leader))
    assert titles(leader, chat) == ["[RESOLVED] host-down host-2"]
    leader.model.now_unix_ms += UNSENT_KEPT_MS
    leader.record()
    assert not leader.take(late) and not len(leader.store.table(Notice))


def test_changes_of_a_group_are_gathered_and_it_fires_until_its_last_alert_ends(leader: Leader, chat: Webhook) -> None:
    leader.put(alert("a"), alert("b"))
    assert len(leader.take(chat)) == 1
    leader.put(ended(leader, "a"), alert("b", **CRITICAL), alert("c"))
    assert due_messages(leader.store, chat, leader.model.now_unix_ms).again_ms and not leader.take(chat)
    leader.model.now_unix_ms += GROUP_INTERVAL_MS
    (message,) = leader.take(chat)
    assert (message.title(""), len(message.resolved)) == ("[CRITICAL] b host-2 and 1 more", 1)
    leader.put(ended(leader, "b"), ended(leader, "c"))
    assert [each.status for each in leader.take(chat)] == ["resolved"]


def test_a_flood_reaches_people_as_one_message_and_programs_by_group(leader: Leader, chat: Webhook) -> None:
    program = leader.webhook(events=["alert"])
    leader.put(*(alert(subject=f"host-{number}") for number in range(300)))
    assert titles(leader, chat) == ["[WARNING] host-down host-0 and 299 more"]
    assert len(due_messages(leader.store, program, leader.model.now_unix_ms).messages) == 300
    leader.model.apply(TransactionBuilder().delete(chat).delete(program))
    leader.record()
    assert not len(leader.store.table(Notice))


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"events": ["all", "warning"]}, [False, False, False]),
        ({}, [True, True, True]),
        ({"events": ["alert.critical"]}, [True, False, False]),
        ({"events": ["alert.below-replicas"]}, [False, True, True]),
        ({"only_app": "shop"}, [False, True, False]),
        ({"confined": True, "meta": objects.Meta(tenant="default")}, [False, True, False]),
        ({"confined": True, "meta": objects.Meta(tenant="red")}, [False, False, True]),
    ],
)
def test_a_webhook_gets_the_alerts_that_it_names_and_may_see(fields: dict[str, Any], expected: list[bool]) -> None:
    alerts = [alert(**CRITICAL), of_app(1), alert("below-replicas", "blog/web", "red", app="blog")]
    assert [wants(Webhook(**{"events": ["alert"]} | fields), each) for each in alerts] == expected


def test_what_stops_a_heartbeat(leader: Leader) -> None:
    whole, shop = leader.webhook(type="TYPE_HEARTBEAT"), leader.webhook(type="TYPE_HEARTBEAT", only_app="shop")

    def stopped() -> list[bool]:
        return [bool(why_no_heartbeat(leader.store, each, leader.model.now_unix_ms)) for each in (whole, shop)]

    leader.put(alert(), of_app(1, **CRITICAL))
    assert stopped() == [False, True]
    leader.put(alert(**CRITICAL), of_app(1, silenced_by="1", **CRITICAL))
    assert stopped() == [True, False]
    chat = leader.webhook(type="TYPE_SLACK")
    leader.put(alert())
    assert stopped() == [False, False]
    leader.model.now_unix_ms += UNSENT_MS_MAX
    assert stopped() == [True, False]
    leader.take(chat)
    assert stopped() == [False, False]
