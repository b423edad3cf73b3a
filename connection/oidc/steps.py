"""Performs one step of an OIDC login at a voter's join port, which accepts clients without a certificate.

The login link holds the voters' addresses, the provider's name and a public key. The step and its reply travel in
envelopes: messages that are encrypted with the help of that key.
"""

from __future__ import annotations

import secrets
from dataclasses import dataclass

from connection.credentials import exchange
from connection.failure import EXIT_FAILED, EXIT_UNREACHABLE, EXIT_USAGE, CommandFailed
from connection.plain_replies import without_colours
from proto.accounts_api_pb2 import ExchangeRequest, Ticket
from proto.formats import keys, tickets
from proto.formats.envelopes import Envelopes, public_key_of
from proto.oidc_pb2 import OidcReply, OidcRequest, OidcStep


@dataclass(frozen=True)
class Result:
    reply: OidcReply
    answer: exchange.Answer

    def require_done(self, operation: str) -> Result:
        if self.reply.outcome != OidcReply.OUTCOME_DONE:
            exit_code = EXIT_UNREACHABLE if self.reply.outcome == OidcReply.OUTCOME_UNAVAILABLE else EXIT_FAILED
            raise CommandFailed(operation, self.reply.problem, exit_code)
        return self


def parse_link(source: str, text: str) -> Ticket:
    try:
        return tickets.decode(tickets.LOGIN, text)
    except ValueError as error:
        raise CommandFailed(source, str(error), EXIT_USAGE) from None


def take_step(operation: str, link: Ticket, step: OidcStep, key: keys.PrivateKey, *, patient: bool = True) -> Result:
    """Sends a login step, which may yield a certificate for `key`. Raises CommandFailed if no valid reply arrives.

    If `patient`, it retries while the cluster is busy or has no leader.
    """
    secret = secrets.token_bytes(32)
    request_pem = keys.certificate_request_pem(key)
    try:
        envelopes = Envelopes(secret, link.oidc.public_key, request_pem)
        request = OidcRequest(
            provider=link.oidc.provider, public_key=public_key_of(secret), envelope=envelopes.seal(step)
        )
        answer = exchange.exchange(
            operation, link, ExchangeRequest(certificate_request_pem=request_pem, oidc=request), patient=patient
        )
        return Result(without_colours(envelopes.open(OidcReply, answer.reply.oidc_envelope)), answer)
    except ValueError:
        raise CommandFailed(operation, "the host that answered does not have the key that the link names") from None
