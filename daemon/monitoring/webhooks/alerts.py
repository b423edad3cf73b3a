"""Sends alerts to webhooks, on the leader.

A Notice is the stored record that one alert is to be sent, or has been sent, to one webhook.
"""

from __future__ import annotations

import math

import trio

from daemon.leader.context import VoterContext
from daemon.leader.loops import Loop, changes_to
from daemon.monitoring.webhooks.alerts_plan import due_messages, plan_delivered, plan_notices
from daemon.monitoring.webhooks.delivery import deliver, record_outcome, webhook_loop
from daemon.monitoring.webhooks.delivery_result import DeliveryResult
from daemon.monitoring.webhooks.formats import ALERTMANAGER_REPEAT_S
from daemon.monitoring.webhooks.message import Message
from daemon.node.errors import Refused
from proto.process import clock
from proto.process.signals import Signal
from proto.webhooks_pb2 import Notice, Webhook
from spec.webhooks import gets_alerts

POLL_INTERVAL_S = 600.0
GATHER_S = 2.0  # delay between a change and its message, to batch changes
PACE_S = 1.0  # pause between messages; Slack and Telegram accept no higher sustained rate
RETRY_WAITS_S = (1.0, 5.0, 15.0, 30.0, 60.0)  # the last wait repeats
REFUSED_WAITS_S = (15.0, 60.0, 300.0)  # after a refusal such as a wrong password; fast retries may lock the account
REFUSALS_MAX = 5  # `_send_all` gives up after this many rejected messages


class AlertSender:
    """Sends the messages that alerts_plan.py finds due.

    A message is sent twice only if the leader fails between delivering it and storing that fact.
    """

    def __init__(self, context: VoterContext) -> None:
        self._context = context
        self._changed = Signal()

    def loops(self) -> list[Loop]:
        return [
            Loop(
                "alert notices",
                POLL_INTERVAL_S,
                self._update_notices,
                changes_to("alerts", "webhooks", "notices"),
                share_max=0.2,
            ),
            webhook_loop("alert webhooks", self._context.store, gets_alerts, self._serve),
        ]

    async def _update_notices(self) -> None:
        await self._context.leading().writer.commit(plan_notices)
        self._changed.set()

    async def _serve(self, webhook_id: str) -> None:
        store = self._context.store
        failures = 0
        repeat_at_s = 0.0
        while (webhook := store.get(Webhook, webhook_id)) is not None:
            change_event = self._changed.next
            needs_repeats = webhook.type == Webhook.TYPE_ALERTMANAGER
            is_repeat_due = needs_repeats and trio.current_time() >= repeat_at_s
            due_batch = due_messages(store, webhook, clock.unix_ms(), is_repeat_due)
            if due_batch.messages:
                if failure := await self._send_all(webhook, is_repeat_due):
                    await self._back_off(webhook, failure, failures)
                    failures += 1
                    continue
                failures = 0
                repeat_at_s = trio.current_time() + ALERTMANAGER_REPEAT_S if is_repeat_due else repeat_at_s
                continue
            wake_at_s = math.inf if due_batch.again_ms is None else trio.current_time() + due_batch.again_ms / 1000
            with trio.move_on_at(repeat_at_s if needs_repeats and not is_repeat_due else wake_at_s):
                await change_event.wait()
                await trio.sleep(GATHER_S)

    async def _send_all(self, webhook: Webhook, repeat: bool) -> DeliveryResult | None:
        """Sends the due messages and returns the last failure, if any. A rejected message does not block the others."""
        context = self._context
        tried_alert_ids = set[str]()
        failures = list[DeliveryResult]()
        while len(failures) < REFUSALS_MAX and not any(failure.may_retry for failure in failures):
            try:
                store = await context.current_store()  # fails on a deposed leader, which must not send as well
            except Refused as refused:
                return DeliveryResult(refused.message, may_retry=True)
            pending_messages = due_messages(store, webhook, clock.unix_ms(), repeat).messages
            message = next(
                (
                    message
                    for message in pending_messages
                    if not tried_alert_ids.issuperset(alert.meta.id for alert in message.alerts)
                ),
                None,
            )
            if message is None:
                break
            tried_alert_ids.update(alert.meta.id for alert in message.alerts)
            result = await deliver(context, webhook, message)
            if result.accepted:
                await self._record_delivery(webhook, message)
            else:
                failures.append(result)
            await record_outcome(context, webhook, (failures[-1] if failures else result).problem)
            await trio.sleep(0 if result.may_retry else PACE_S)
        return failures[-1] if failures else None

    async def _record_delivery(self, webhook: Webhook, message: Message) -> None:
        """Records a delivery, retrying while this host leads, since the message would otherwise be sent again."""
        while True:
            try:
                writer = self._context.leading().writer
                return await writer.commit(lambda draft: plan_delivered(draft, webhook, message))
            except Refused:
                await trio.sleep(PACE_S)

    async def _back_off(self, webhook: Webhook, failure: DeliveryResult, failures: int) -> None:
        """Waits after a failure. A new alert ends the wait, but not before the receiver's Retry-After has passed."""

        def notices() -> set[str]:
            return {notice.meta.id for notice in self._context.store.table(Notice).by("webhook", webhook.meta.id)}

        known_ids = notices()
        with trio.move_on_after(failure.wait_s(RETRY_WAITS_S if failure.may_retry else REFUSED_WAITS_S, failures)):
            await trio.sleep(max(failure.retry_after_s, PACE_S))
            while notices() <= known_ids:
                await self._changed.next.wait()
