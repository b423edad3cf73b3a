"""Requests a URL at intervals while all is well, for a service that raises the alarm when the requests stop."""

from __future__ import annotations

import trio

from daemon.context import VoterContext
from daemon.errors import Refused
from daemon.leader.loops import Loop
from daemon.webhooks.alerts_plan import why_no_heartbeat
from daemon.webhooks.delivery import deliver, for_each, note
from daemon.webhooks.message import Message
from daemon.webhooks.reaching import Answer
from proto.process import clock
from proto.webhooks_pb2 import Webhook

RETRY_S = 10.0


class Heartbeats:
    def __init__(self, context: VoterContext) -> None:
        self._context = context

    def loop(self) -> Loop:
        store = self._context.store
        return for_each("heartbeats", store, lambda each: each.type == Webhook.TYPE_HEARTBEAT, self._serve)

    async def _serve(self, webhook_id: str) -> None:
        while (webhook := self._context.store.get(Webhook, webhook_id)) is not None:
            began_s, interval_s = trio.current_time(), webhook.interval_ms / 1000
            answer = await self._beat(webhook)
            if answer.problem != webhook.problem:
                await note(self._context, webhook, answer.problem)
            await trio.sleep_until(began_s + (answer.wait_s([RETRY_S], 0) if answer.again else interval_s))

    async def _beat(self, webhook: Webhook) -> Answer:
        try:
            store = await self._context.current_store()  # confirmed by a majority
        except Refused as refused:
            return Answer(refused.message, again=True)
        if why := why_no_heartbeat(store, webhook, clock.unix_ms()):
            return Answer(why, again=True)
        return await deliver(self._context, webhook, Message())
