"""Why a request got no answer, and how often it is worth sending. Pure."""

from __future__ import annotations

import ssl

import httpx

from runtime.registry import retry_plan

CONNECT_TRIES_MAX = 2


def reason(error: BaseException) -> str:
    """The words of the failure that began it: those above it, of trio, httpcore and httpx, often have none."""
    return next((words for each in reversed(_causes(error)) if (words := str(each))), type(error).__name__)


def tls_failure(error: BaseException) -> ssl.SSLError | None:
    """What TLS refused; None where it was something else, or the connection ended early."""
    found = (
        each for each in _causes(error) if isinstance(each, ssl.SSLError) and not isinstance(each, ssl.SSLEOFError)
    )
    return next(found, None)


def _causes(error: BaseException) -> list[BaseException]:
    """The error itself first, the failure that began it last."""
    found = [error]
    while (cause := _cause_of(found[-1])) is not None:
        found.append(cause)
    return found


def _cause_of(error: BaseException) -> BaseException | None:
    """A group has one failure for each address that was tried."""
    return error.exceptions[0] if isinstance(error, BaseExceptionGroup) else error.__cause__ or error.__context__


def tries_max(error: httpx.TransportError) -> int:
    """Trying again makes no certificate good, and rarely lets a server listen that does not."""
    if tls_failure(error) is not None:
        return 1
    return CONNECT_TRIES_MAX if isinstance(error, httpx.ConnectError | httpx.ConnectTimeout) else retry_plan.TRIES_MAX
