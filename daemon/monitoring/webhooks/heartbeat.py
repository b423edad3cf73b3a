"""Implements a dead man's switch: the leader requests a URL at intervals while the cluster is healthy.

The outside monitor at that URL raises an alarm when the requests stop.
"""

from __future__ import annotations

import trio

from daemon.leader.context import VoterContext
from daemon.leader.loops import Loop
from daemon.monitoring.webhooks.alerts_plan import why_no_heartbeat
from daemon.monitoring.webhooks.delivery import deliver, record_outcome, webhook_loop
from daemon.monitoring.webhooks.delivery_result import DeliveryResult
from daemon.monitoring.webhooks.message import Message
from daemon.node.errors import Refused
from proto.process import clock
from proto.webhooks_pb2 import Webhook

RETRY_S = 10.0
FAILING_MS_MAX = 300_000  # heartbeats stop once one of the leader's loops has been failing for this long


class Heartbeats:
    def __init__(self, context: VoterContext) -> None:
        self._context = context

    def loop(self) -> Loop:
        store = self._context.store
        return webhook_loop("heartbeats", store, lambda webhook: webhook.type == Webhook.TYPE_HEARTBEAT, self._serve)

    async def _serve(self, webhook_id: str) -> None:
        while (webhook := self._context.store.get(Webhook, webhook_id)) is not None:
            began_s = trio.current_time()
            interval_s = webhook.interval_ms / 1000
            result = await self._send_heartbeat(webhook)
            if result.problem != webhook.problem:
                await record_outcome(self._context, webhook, result.problem)
            await trio.sleep_until(began_s + (result.wait_s([RETRY_S], 0) if result.may_retry else interval_s))

    async def _send_heartbeat(self, webhook: Webhook) -> DeliveryResult:
        try:
            store = await self._context.current_store()  # fails unless a majority confirms the leader
            failing_loops = self._context.leading().failing
        except Refused as refused:
            return DeliveryResult(refused.message, may_retry=True)
        now_unix_ms = clock.unix_ms()
        for name, failure in failing_loops.items():  # a failing loop may be the one that would raise an alert
            if now_unix_ms - failure.since_unix_ms >= FAILING_MS_MAX:
                return DeliveryResult(f"held back while the leader's loop {name!r} fails", may_retry=True)
        if reason := why_no_heartbeat(store, webhook, now_unix_ms):
            return DeliveryResult(reason, may_retry=True)
        return await deliver(self._context, webhook, Message())
