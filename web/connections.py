"""Provides the web page's server (the gateway) with connections to the cluster's API.

A connection authenticates with a CLI context (saved addresses and credentials), a token or an OIDC login. A `ticket` is
a decoded token, which also holds the addresses of the cluster's voters.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence

import grpc

from connection.cluster import Cluster
from connection.credentials.exchange import ExchangeRefused
from connection.credentials.token_session import TokenSession
from connection.failure import EXIT_UNREACHABLE, CommandFailed
from connection.transport.targets import session_target
from proto.accounts_api_pb2 import VoterAddress
from proto.formats import tickets
from web.failure import Failure, unauthenticated


@contextlib.contextmanager
def as_failures() -> Iterator[None]:
    """Converts CommandFailed to a gateway Failure: UNAVAILABLE if unreachable, and otherwise UNAUTHENTICATED."""
    try:
        yield
    except CommandFailed as failure:
        if failure.exit_code == EXIT_UNREACHABLE:
            raise Failure(grpc.StatusCode.UNAVAILABLE, str(failure)) from None
        raise unauthenticated(str(failure)) from None


class ClusterConnection:
    """Adapts the CLI's API connection (a Cluster) to the gateway's interface, web.upstream.Connection."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    @property
    def is_tunnel(self) -> bool:
        return self._cluster.target.is_ssh

    def open(self) -> grpc.Channel:
        with as_failures():
            return self._cluster.channel()

    def has_leader(self) -> bool | None:
        return self._cluster.has_leader()

    def successor(self, *, failed: bool) -> ClusterConnection:
        """Returns a new connection to replace this one. If `failed`, it tries the current voter last."""
        return ClusterConnection(self._cluster.successor(failed=failed))

    def close(self) -> None:
        self._cluster.close()


def with_token(voters: Sequence[VoterAddress], text: str) -> ClusterConnection:
    """Returns a connection to `voters` that authenticates with the token.

    The token's own addresses are ignored, so that its sender cannot choose where this process connects.
    """
    try:
        ticket = tickets.decode(tickets.TOKEN, text)
    except ValueError as error:
        raise unauthenticated(str(error)) from None
    del ticket.addresses[:]
    ticket.addresses.extend(voters)
    return ClusterConnection(Cluster(session_target(_BrowserToken({"token": tickets.encode(tickets.TOKEN, ticket)}))))


class _BrowserToken(TokenSession):
    variable = "token"

    def current(self, *, outdated: bool = False) -> tuple[list[str], dict[str, bytes]]:
        """Returns the addresses and credentials. Errors omit the voters' addresses, since anyone can send a token."""
        try:
            return super().current(outdated=outdated)
        except ExchangeRefused as error:
            raise CommandFailed("", error.reply.error) from None
        except CommandFailed as failure:
            unreachable = failure.exit_code == EXIT_UNREACHABLE
            problem = "no voter can check the token now" if unreachable else "the token is not of this cluster"
            raise CommandFailed("", problem, failure.exit_code) from None
