"""Authenticates with FAIRWAY_TOKEN. The key and certificate stay in memory.

A ticket is the decoded content of the token. A `patient` exchange retries while the cluster is busy or has no leader.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Mapping

from connection.credentials import exchange
from connection.failure import EXIT_UNREACHABLE, CommandFailed
from connection.notices import logger
from proto.accounts_api_pb2 import Ticket
from proto.formats import keys, tickets

ADDRESS_VARIABLE = "FAIRWAY_ADDRESS"
# How long new connections reuse a certificate. The voters and the CA may change during a long command.
REUSE_SECONDS_MAX = 30


def with_addresses_of(environment: Mapping[str, str], ticket: Ticket) -> Ticket:
    addresses = environment.get(ADDRESS_VARIABLE, "").replace(",", " ").split()
    return exchange.with_addresses(ticket, ADDRESS_VARIABLE, addresses)


class TokenSession:
    """Exchanges a token for certificates, and renews them as new connections need them."""

    variable = "FAIRWAY_TOKEN"
    kind = tickets.TOKEN

    def __init__(self, environment: Mapping[str, str]) -> None:
        """Reads the token from the environment. Raises CommandFailed.

        An empty variable is an error, because a missing secret must not select another identity.
        """
        if not environment[self.variable].strip():
            raise CommandFailed(self.variable, f"the variable is empty; set it to a {self.kind}, or unset it")
        try:
            ticket = tickets.decode(self.kind, environment[self.variable])
        except ValueError as error:
            raise CommandFailed(self.variable, str(error)) from None
        self._ticket = with_addresses_of(environment, ticket)
        self._key = keys.new_private_key()
        self._answer: exchange.Answer | None = None
        self._renewed_s = 0.0
        self._lock = threading.Lock()

    @property
    def addresses(self) -> list[str]:
        """Returns the API addresses from the token, or from FAIRWAY_ADDRESS if that is set."""
        return [exchange.api_address_text(address) for address in self._ticket.addresses]

    def current(self, *, outdated: bool = False) -> tuple[list[str], dict[str, bytes]]:
        """Returns the addresses and PEM data for a new connection. Raises CommandFailed."""
        with self._lock:
            now_s = time.time_ns() / 1e9  # unlike the monotonic clock, it runs while a laptop sleeps
            age_s = abs(now_s - self._renewed_s)
            is_usable = (
                not outdated and self._answer is not None and age_s < self._answer.reply.credential.valid_ms / 1000
            )
            if not is_usable or age_s > REUSE_SECONDS_MAX:
                try:
                    self._renew(now_s, patient=not is_usable)
                except CommandFailed as failure:
                    if failure.exit_code != EXIT_UNREACHABLE:
                        raise
                    if not is_usable:
                        hint = f"{failure}. If the voters have moved, set {ADDRESS_VARIABLE}"
                        raise CommandFailed("", hint, EXIT_UNREACHABLE) from None
            assert self._answer is not None
            return self._answer.addresses, self._answer.pem(self._key)

    def _renew(self, now_s: float, patient: bool) -> None:
        ticket = exchange.with_addresses(self._ticket, ADDRESS_VARIABLE, ())
        if self._answer is not None:
            ticket.addresses.extend(
                voter for voter in self._answer.reply.credential.voters if voter not in ticket.addresses
            )
        is_first = self._answer is None
        self._answer = self._exchange(ticket, patient)
        if is_first and (notice := self._answer.reply.credential.expiry_notice):
            logger.warning("%s; ask an admin for the new secret from `fairway auth token renew`", notice)
        self._renewed_s = now_s

    def _exchange(self, ticket: Ticket, patient: bool) -> exchange.Answer:
        return exchange.redeem(self.variable, ticket, self._key, patient=patient)
