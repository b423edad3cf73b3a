"""Registries and log receivers may have a CA without `keyUsage`, which Python 3.13 refuses by default."""

from __future__ import annotations

import ssl
from collections.abc import Callable
from typing import Any

import pytest

from runtime.logs import sending
from runtime.registry import client
from runtime.registry.address import Endpoint


@pytest.mark.parametrize(
    "make",
    [lambda: client._trust(Endpoint("registry.test")), lambda: sending._tls({})],
    ids=["registry", "syslog"],
)
def test_certificates_are_not_checked_strictly(make: Callable[[], Any], monkeypatch: pytest.MonkeyPatch) -> None:
    default = ssl.create_default_context

    def strict(**options: Any) -> ssl.SSLContext:
        context = default(**options)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    monkeypatch.setattr(ssl, "create_default_context", strict)
    context = make()
    assert context.verify_mode == ssl.CERT_REQUIRED and not context.verify_flags & ssl.VERIFY_X509_STRICT
