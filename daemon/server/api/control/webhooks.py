"""Implements the control API's method that tests webhooks.

A `confined` webhook is limited to one tenant.
"""

from __future__ import annotations

from copy import deepcopy

import trio

from daemon.access.call import Call
from daemon.monitoring.webhooks.delivery import deliver, record_outcome
from daemon.monitoring.webhooks.message import Message
from daemon.node.errors import Kind, Refused
from daemon.node.ids import new_id
from daemon.state.tenants import tenant_of
from proto import webhooks_pb2
from proto.alerts_pb2 import Alert
from proto.process import clock
from proto.webhooks_pb2 import Webhook
from spec.webhooks import gets_alerts

_TYPES_THAT_TRACK_STATE = (Webhook.TYPE_JSON, Webhook.TYPE_TEMPLATE, Webhook.TYPE_ALERTMANAGER)


class ControlWebhooks:
    """Runs on the leader, which sends the real alerts too."""

    async def test_webhooks(
        self, request: webhooks_pb2.TestWebhooksRequest, call: Call
    ) -> webhooks_pb2.TestWebhooksReply:
        webhooks = _webhooks_to_test(call, list(request.names))
        await call.audit(*webhooks)
        reply = webhooks_pb2.TestWebhooksReply()
        async with trio.open_nursery() as nursery:
            for webhook in webhooks:
                result = reply.results.add(name=webhook.meta.name, tenant=tenant_of(webhook), type=webhook.type)
                nursery.start_soon(_send_test_alert, call, webhook, result)
        return reply


def _webhooks_to_test(call: Call, names: list[str]) -> list[Webhook]:
    """Returns the webhooks to test. Raises Refused.

    Heartbeat webhooks are tested only by name, since their receiver takes any request as a sign of a healthy cluster.
    """
    webhooks = sorted(call.store.table(Webhook), key=lambda webhook: (webhook.meta.name, webhook.meta.tenant))
    for name in names:
        if not any(name in (webhook.meta.name, webhook.meta.id) for webhook in webhooks):
            raise Refused(f"there is no webhook {name!r}; `fairway webhook ls` lists them", Kind.NOT_FOUND)
    if names:
        return [webhook for webhook in webhooks if webhook.meta.name in names or webhook.meta.id in names]
    eligible_webhooks = [
        webhook for webhook in webhooks if gets_alerts(webhook) and (call.access.rights.is_admin or webhook.confined)
    ]
    eligible_webhooks = [
        webhook for webhook in eligible_webhooks if not webhook.confined or tenant_of(webhook) == call.tenant
    ]
    if not eligible_webhooks:
        raise Refused(
            "no webhook gets alerts; add one, as in `fairway webhook create team --type slack --url URL`",
            Kind.NOT_FOUND,
        )
    return eligible_webhooks


async def _send_test_alert(call: Call, webhook: Webhook, result: webhooks_pb2.TestWebhooksReply.Result) -> None:
    """Sends a test alert. Receivers that track state also get its resolution, or an incident would stay open."""
    now_unix_ms = clock.unix_ms()
    alert = Alert(state=Alert.STATE_FIRING, since_unix_ms=now_unix_ms, fired_unix_ms=now_unix_ms, app=webhook.only_app)
    alert.meta.id = new_id()
    alert.meta.name = "test"
    alert.subject_kind = "webhook"
    alert.subject = webhook.meta.name
    alert.group = alert.meta.id
    alert.reason = f"{call.actor} ran `fairway alert test`; nothing is wrong"
    answer = await deliver(call, webhook, Message(firing=[alert]))
    if not answer.problem and webhook.type in _TYPES_THAT_TRACK_STATE:
        resolved_alert = deepcopy(alert)
        resolved_alert.state = Alert.STATE_RESOLVED
        resolved_alert.resolved_unix_ms = clock.unix_ms()
        answer = await deliver(call, webhook, Message(resolved=[resolved_alert]))
    result.delivered = not answer.problem
    result.answer = ": ".join(filter(None, (answer.problem or answer.status, answer.response_text)))
    await record_outcome(call, webhook, answer.problem)
