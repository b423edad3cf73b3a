"""Prepares connections to servers outside the cluster: resolves and checks their addresses, and sets up TLS."""

from __future__ import annotations

import functools
import ipaddress
import socket
import ssl
from collections.abc import Callable

import certifi
import trio

from proto.process.tls import client_context

ADDRESSES_MAX = 3  # tried per name
CONNECT_S_MAX = 3.0  # the connect timeout for each address but the last
Guard = Callable[[str], str]  # returns why an address is refused, or ""


class AddressRefused(Exception):
    """A `Guard` has refused the address."""


async def addresses_of(host: str, port: int, guard: Guard) -> list[str]:
    """Returns the allowed addresses to try, in order. Raises AddressRefused, OSError.

    Connect to these rather than to the name, which may resolve differently a moment later.
    """
    # The lookup gets a thread of its own. Name servers that never answer could otherwise use up the shared threads.
    resolve = functools.partial(socket.getaddrinfo, host.encode(), port, type=socket.SOCK_STREAM)
    results = await trio.to_thread.run_sync(resolve, abandon_on_cancel=True, limiter=trio.CapacityLimiter(1))
    first, *others = dict.fromkeys(str(address_info[4][0]) for address_info in results)
    if problem := guard(first):
        raise AddressRefused(problem)
    # The other IP version comes next, since one version may be broken.
    others.sort(key=lambda other: (":" in other) == (":" in first))
    return [first, *(other for other in others[: ADDRESSES_MAX - 1] if not guard(other))]


def is_public(address: str) -> bool:
    return ipaddress.ip_address(address).is_global


@functools.lru_cache(maxsize=32)
def trust(ca_pem: str) -> ssl.SSLContext:
    """Returns a TLS context that trusts only `ca_pem`. Blocks. Raises OSError.

    If `ca_pem` is empty, it trusts the host's CAs and the public ones.
    """
    if ca_pem:
        return client_context(ca_pem=ca_pem.encode("ascii", "ignore").decode())
    context = client_context()
    context.load_verify_locations(certifi.where())
    return context


def describe_failure(host: str, error: BaseException, ca_option: str = "--ca") -> str:
    """Says why a connection failed. `ca_option` is where the user can name a certificate authority."""
    cause: BaseException | None = error
    while cause is not None and not isinstance(cause, ssl.SSLCertVerificationError):
        cause = cause.__cause__ or cause.__context__
    if cause is not None:
        return f"the certificate of {host} is not trusted (see {ca_option}): {cause.verify_message}"
    return f"{host} cannot be reached: {str(error) or type(error).__name__}"
