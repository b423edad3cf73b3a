"""Finds the webhooks that do not accept messages. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from daemon.monitoring.health.findings import Check, warning
from proto.doctor_pb2 import Finding
from proto.webhooks_pb2 import Webhook
from spec import alerts as names

WEBHOOKS = Check("webhooks", names.RECEIVER_FAILING)
_PAYLOAD_NAMES = {Webhook.TYPE_JSON: "events", Webhook.TYPE_HEARTBEAT: "heartbeats"}


def webhook_findings(webhooks: Iterable[Webhook], rehearsal: bool) -> list[Finding]:
    return [
        warning(
            WEBHOOKS,
            f"{_PAYLOAD_NAMES.get(webhook.type, 'messages')} could not be sent to webhook {webhook.meta.name}: "
            f"{webhook.problem}",
            f"check that the hosts can reach it, then run `fairway alert test {webhook.meta.name}`",
        )
        for webhook in webhooks
        if webhook.problem and not rehearsal
    ]
