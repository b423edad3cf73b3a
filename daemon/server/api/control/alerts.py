"""Implements the control API's methods for alerts and silences."""

from __future__ import annotations

import contextlib

from daemon.access.call import Call
from daemon.monitoring.alerts.plan import plan_silenced
from daemon.monitoring.alerts.silences import plan_end_silence, plan_silence
from daemon.monitoring.alerts.states import is_open, sort_alerts
from daemon.node.errors import Refused
from proto import alerts_pb2 as alerts
from proto.process import clock

DETAILED_BYTES_MAX = 1 << 20  # reply size after which alerts are returned without their log lines


class ControlAlerts:
    """Runs on the leader."""

    async def list_alerts(self, request: alerts.ListAlertsRequest, call: Call) -> alerts.ListAlertsReply:
        store = await call.current_store()
        now_unix_ms = clock.unix_ms()
        reply = alerts.ListAlertsReply()
        size_bytes = 0
        for alert in sort_alerts(store.table(alerts.Alert)):
            if request.app in ("", alert.app) and (request.resolved or is_open(alert)):
                reply.alerts.append(alert)
                if request.without_log_lines or (size_bytes := size_bytes + alert.ByteSize()) > DETAILED_BYTES_MAX:
                    reply.alerts[-1].ClearField("log_lines")
        reply.silences.extend(
            silence
            for silence in sorted(store.table(alerts.Silence), key=lambda silence: silence.ends_unix_ms)
            if silence.ends_unix_ms > now_unix_ms and (not request.app or silence.app in ("", request.app))
        )
        return reply

    async def create_silence(self, request: alerts.CreateSilenceRequest, call: Call) -> alerts.CreateSilenceReply:
        tenant = call.tenant if call.is_for_tenant else ""
        reply = await call.commit(lambda draft: plan_silence(draft, request, tenant, call.actor))
        await _update_silenced(call)
        return reply

    async def remove_silence(self, request: alerts.RemoveSilenceRequest, call: Call) -> alerts.RemoveSilenceReply:
        silence = await call.commit(lambda draft: plan_end_silence(draft, request.silence))
        await _update_silenced(call)
        return alerts.RemoveSilenceReply(silence=silence)


async def _update_silenced(call: Call) -> None:
    """Marks the silenced alerts at once, so that the caller's next listing shows the effect of its change.

    If that fails, the leader does it at its next periodic check of alerts.
    """
    with contextlib.suppress(Refused):
        await call.leading().writer.commit(plan_silenced)
