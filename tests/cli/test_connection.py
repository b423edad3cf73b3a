"""What the command line makes of a call that failed."""

from __future__ import annotations

from typing import Any

import grpc
import pytest

from connection.transport.call_errors import explain
from proto.rules.metadata import REFUSAL_CODE

REGISTRY = "registry r.example shows a certificate that is not trusted (self-signed): give the cluster its CA"
HANDSHAKE = "failed to connect to all addresses; last error: UNAVAILABLE: ipv4:192.0.2.1:7443: Handshake read failed"


class Failed(grpc.RpcError):
    def __init__(self, details: str, trailing: tuple[Any, ...]) -> None:
        self.code = lambda: grpc.StatusCode.UNAVAILABLE
        self.details = lambda: details
        self.trailing_metadata = lambda: trailing


@pytest.mark.parametrize(
    ("details", "trailing", "by_tls"),
    [
        (REGISTRY, ((REFUSAL_CODE, "unavailable"),), False),
        (HANDSHAKE, ((REFUSAL_CODE, "unavailable"),), False),  # between two daemons
        (HANDSHAKE, (), True),
        (HANDSHAKE, None, True),
    ],
)
def test_only_a_connection_that_tls_refused_is_blamed_on_the_context(details: str, trailing: Any, by_tls: bool) -> None:
    message = str(explain("pull r.example/a", Failed(details, trailing)))
    assert ("does not accept this context's certificate" in message) == by_tls
    assert details.rsplit("last error: ", 1)[-1] in message
