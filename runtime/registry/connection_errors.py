"""Explains connection errors and decides how often to retry them."""

from __future__ import annotations

import ssl

import httpx

from runtime.registry import retry_plan

CONNECT_TRIES_MAX = 2


def reason(error: BaseException) -> str:
    """Returns the root cause's message, since the wrappers from trio, httpcore and httpx often have none."""
    return next((message for cause in reversed(_causes(error)) if (message := str(cause))), type(error).__name__)


def tls_failure(error: BaseException) -> ssl.SSLError | None:
    """Returns the TLS error among the causes, if any. A premature EOF does not count."""
    tls_errors = (
        cause for cause in _causes(error) if isinstance(cause, ssl.SSLError) and not isinstance(cause, ssl.SSLEOFError)
    )
    return next(tls_errors, None)


def _causes(error: BaseException) -> list[BaseException]:
    """Returns the chain from the error to its root cause."""
    chain = [error]
    while (cause := _cause_of(chain[-1])) is not None:
        chain.append(cause)
    return chain


def _cause_of(error: BaseException) -> BaseException | None:
    """Returns the direct cause.

    For an exception group, which has one error per address tried, that is its first error.
    """
    return error.exceptions[0] if isinstance(error, BaseExceptionGroup) else error.__cause__ or error.__context__


def tries_max(error: httpx.TransportError) -> int:
    """Returns the attempt limit. Retrying never fixes a certificate, and rarely a refused connection."""
    if tls_failure(error) is not None:
        return 1
    return CONNECT_TRIES_MAX if isinstance(error, httpx.ConnectError | httpx.ConnectTimeout) else retry_plan.TRIES_MAX
