"""Audits the exchange of credentials for certificates: who got a certificate, and who was refused one."""

from __future__ import annotations

from daemon.access.audit.recorder import ANONYMOUS, Recorder
from daemon.access.exchange import Exchange
from daemon.node.errors import Kind, Refused
from proto.accounts_api_pb2 import ExchangeReply, ExchangeRequest

ACTION = "exchange"


def with_audit(exchange: Exchange, recorder: Recorder) -> Exchange:
    async def answer(request: ExchangeRequest, address: str) -> ExchangeReply:
        try:
            reply = await exchange(request, address)
        except Refused as refused:
            if refused.kind is not Kind.UNAVAILABLE:  # a temporary failure is not recorded, since the client retries
                recorder.note(ANONYMOUS, ACTION, origin=address, refused=refused.message)
            raise
        recorder.note(reply.credential.caller.actor, ACTION, origin=address)
        return reply

    return answer
