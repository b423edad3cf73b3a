"""Refuses and ends the calls of callers whose CA is no longer trusted.

TLS checks the CA only once per connection, and a gRPC server cannot close a single connection.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import trio
from cryptography import x509

from daemon.node.errors import Kind, Refused
from daemon.node.identity.identity import Identity
from proto.rules.callers import rule_of
from proto.rules.metadata import CA_REPLACED
from proto.rules.roles import Verb

# The only admin methods that may be called with a certificate from a CA that is being replaced. The other admin methods
# hand out keys or access.
_DURING_ROTATION = ("StartRotation", "GetRotation", "RemoveNode")
_CONTROL = "/fairway.v1.Control/"


class OpenCalls:
    """Tracks the running calls of the callers whose certificates one CA has signed."""

    def __init__(self) -> None:
        self._scopes: set[trio.CancelScope] = set()
        self._deadline_s = float("inf")

    @contextlib.contextmanager
    def track_call(self) -> Iterator[None]:
        """Tracks the block as one call. Raises Refused if `end_in` cuts it short."""
        with trio.CancelScope(deadline=self._deadline_s) as scope:
            self._scopes.add(scope)
            try:
                yield
            finally:
                self._scopes.remove(scope)
        if scope.cancelled_caught:
            raise Refused("the call was ended because the cluster's CA was replaced; connect again", Kind.UNAVAILABLE)

    def end_in(self, seconds: float) -> None:
        self._deadline_s = trio.current_time() + seconds
        for scope in self._scopes:
            scope.deadline = self._deadline_s


class Trust:
    def __init__(self, identity: Identity) -> None:
        self._identity = identity
        self._open: dict[x509.Certificate, OpenCalls] = {}

    def admit(self, path: str, certificate: x509.Certificate, *, is_node: bool) -> OpenCalls:
        """Returns the open calls of the certificate's CA.

        Raises Refused if that CA has been replaced, or is being replaced and the method needs the new one.
        """
        issuer = self._identity.issuer_of(certificate)
        if issuer is None:
            raise Refused("this certificate is from a CA that has been replaced", Kind.UNAVAILABLE, CA_REPLACED)
        if not is_node and issuer != self._identity.ca_certificate and _needs_newest_ca(path):
            raise Refused(
                "the cluster's CA is being replaced, and this call needs a certificate from the new one; try again "
                "when `fairway cluster rotation` says that it is done",
                Kind.UNAVAILABLE,
                CA_REPLACED,
            )
        return self._open.setdefault(issuer, OpenCalls())

    def end_untrusted(self, seconds: float) -> None:
        for issuer in self._open.keys() - set(self._identity.authorities):
            self._open.pop(issuer).end_in(seconds)


def _needs_newest_ca(path: str) -> bool:
    is_for_admins = path.startswith(_CONTROL) and rule_of(path).verb is Verb.ADMIN
    return is_for_admins and path.removeprefix(_CONTROL) not in _DURING_ROTATION
