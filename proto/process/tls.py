"""Creates TLS contexts for servers outside the cluster."""

from __future__ import annotations

import ssl


def client_context(*, ca_file: str = "", ca_pem: str | None = None) -> ssl.SSLContext:
    """Returns a context that trusts the given CAs, or else the system's. Blocks. Raises OSError.

    It accepts the same certificates on every version of Python. From 3.13 on, the default refuses a CA without
    `keyUsage`, as plain `openssl req -x509` makes it, and accepts an intermediate CA without its root.
    """
    context = ssl.create_default_context(cafile=ca_file or None, cadata=ca_pem)
    context.verify_flags = context.verify_flags & ~ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN
    return context
