"""A leader with a store and nothing else, and the alerts and webhooks that tests put there."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import trio

from daemon.monitoring.webhooks.alerts_plan import due_messages, plan_delivered, plan_notices
from daemon.monitoring.webhooks.delivery import deliver
from daemon.monitoring.webhooks.delivery_result import DeliveryResult
from daemon.monitoring.webhooks.message import Message
from daemon.server.api.control.objects import ControlObjects
from daemon.state.draft import Draft, Plan
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.alerts_pb2 import Alert
from proto.webhooks_pb2 import Webhook
from raft.transaction import TransactionBuilder
from tests.daemon.cluster_model import ClusterModel
from tests.daemon.plans import run_plan, transaction_of


class Writer:
    """Commits to the store of a model at once."""

    def __init__(self, model: ClusterModel) -> None:
        self.model = model
        self.store = model.store

    async def commit(self, plan: Plan[Any], actor: str = "leader") -> Any:
        value, builder = run_plan(plan, Draft(self.store, self.model.now_unix_ms, self.model.new_id))
        if len(builder):
            self.model.apply(builder)
        return value


def voter(model: ClusterModel) -> Any:
    leading = SimpleNamespace(writer=Writer(model))
    return SimpleNamespace(
        store=model.store,
        identity=SimpleNamespace(cluster_id="c", cluster_key=b"k" * 32),
        leadership=SimpleNamespace(current=leading),
        leading=lambda: leading,
        tenant="default",
        is_for_tenant=False,
        commit=lambda plan: leading.writer.commit(plan, "test"),
    )


async def create(context: Any, **fields: Any) -> Webhook:
    request = control.CreateObjectRequest(object=control.InspectReply(webhooks=[Webhook(**fields)]))
    reply = await ControlObjects().create_object(request, context)
    return reply.object.webhooks[0]


def alert(name: str = "host-down", subject: str = "host-2", tenant: str = "", **fields: Any) -> Alert:
    meta = objects.Meta(id=f"{name}-{subject}", name=name, tenant=tenant)
    usual = {"state": "STATE_FIRING", "group": subject, "reason": "it is broken", "since_unix_ms": 1_700_000_000_000}
    return Alert(meta=meta, subject=subject, **usual | fields)


class Leader:
    def __init__(self) -> None:
        self.model = ClusterModel(1)
        self.store, self.context = self.model.store, voter(self.model)

    def webhook(self, url: str = "https://chat.invalid/key", **fields: Any) -> Webhook:
        meta = objects.Meta(name=f"hook-{len(self.store.table(Webhook))}")
        made = trio.run(lambda: create(self.context, meta=meta, sealed_url=url.encode(), **fields))
        return next(each for each in self.store.table(Webhook) if each.meta.id == made.meta.id)

    def deliver(self, webhook: Webhook, message: Message | None = None) -> DeliveryResult:
        return trio.run(deliver, self.context, webhook, message or Message(firing=[alert()]))

    def put(self, *stored: Any) -> None:
        builder = TransactionBuilder()
        for each in stored:
            builder.put(each)
        self.model.apply(builder)
        self.record()

    def record(self) -> None:
        while builder := transaction_of(plan_notices, Draft(self.store, self.model.now_unix_ms, str)):
            self.model.apply(builder)

    def take(self, webhook: Webhook, repeat: bool = False) -> list[Message]:
        """What is due, which counts as sent from now on."""
        messages = list(due_messages(self.store, webhook, self.model.now_unix_ms, repeat).messages)
        for message in messages:
            if builder := transaction_of(
                plan_delivered, Draft(self.store, self.model.now_unix_ms, str), webhook, message
            ):
                self.model.apply(builder)
        return messages
