"""Reports the services whose log lines wait for their receiver, or will never reach it."""

from __future__ import annotations

from collections.abc import Iterator

import trio

from daemon.node.host.view import HostView
from proto.alerts_pb2 import Symptom
from runtime.logs.shipping import LogShipping
from spec.alerts import LOGS_LOST, LOGS_UNSENT
from spec.app import DEFAULT_TENANT

LOSS_REPORTED_S = 600.0
ADVICE = "check the receiver; a larger `max-size` or `max-file` under `logging.options` keeps more lines meanwhile"


def shipping_symptoms(shipping: LogShipping, view: HostView) -> Iterator[Symptom]:
    """Yields symptoms for lost and unsent log lines.

    They name neither the receiver's address nor the error: viewers see alerts, and either may hold a secret.
    """
    recent_losses = (loss for loss in shipping.losses.values() if trio.current_time() - loss.at_s < LOSS_REPORTED_S)
    problems = [(LOGS_LOST, loss.receiver, loss.reason) for loss in recent_losses]
    problems += [
        (LOGS_UNSENT, shipment.receiver, "the receiver takes no lines")
        for shipment in shipping.shipments
        if shipment.error
    ]
    service_ids = _service_ids(view) if problems else {}
    for alert, receiver, reason in problems:
        if service_id := service_ids.get(receiver.service):
            yield Symptom(alert=alert, subject_id=service_id, reason=f"{receiver.driver}: {reason}", advice=ADVICE)


def _service_ids(view: HostView) -> dict[tuple[str, ...], str]:
    frontends = (item.frontend for _, item in view.items_of("frontend"))
    return {
        **{
            (frontend.tenant or DEFAULT_TENANT, frontend.app, frontend.service): frontend.service_id
            for frontend in frontends
        },
        **{(task.meta.tenant or DEFAULT_TENANT, task.app, task.service): task.service_id for task in view.tasks},
    }
