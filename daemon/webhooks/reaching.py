"""What HTTP and mail have in common: which addresses get anything, whom TLS trusts, and what came of a try."""

from __future__ import annotations

import functools
import ipaddress
import socket
import ssl
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

import certifi
import trio

from daemon.state import permissions
from daemon.state.webhooks import INSIDE, confined_problem
from proto.process.own_addresses import reaches_this_host
from raft.store import Store
from spec.webhooks import address_problem, origin_of

ADDRESSES_MAX = 3  # of one name that are tried
CONNECT_S_MAX = 3.0  # for each but the last
Guard = Callable[[str], str]  # why an address gets nothing, or ""


@dataclass(frozen=True)
class Answer:
    """`problem`: empty where all was taken. `again`: another try may help. `partly`: some recipients took it.
    `status`: the receiver's code. `said`: its own words, which may quote secrets."""

    problem: str = ""
    again: bool = False
    retry_after_s: float = 0.0
    partly: bool = False
    status: str = field(default="", compare=False)
    said: str = field(default="", compare=False)

    @property
    def taken(self) -> bool:
        return self.partly or not self.problem

    def wait_s(self, waits_s: Sequence[float], failures: int) -> float:
        """Before the next try, after so many earlier `failures`. The last of `waits_s` is repeated."""
        return max(self.retry_after_s, waits_s[min(failures, len(waits_s) - 1)])


class AddressRefused(Exception):
    """By a Guard, with its words."""


def refusal(store: Store, url: str, address: str) -> str:
    """Why nothing is sent to the address that the URL's host resolves to; empty if it may be. Raises OSError."""
    if problem := address_problem(address):
        return problem
    if not permissions.is_strict(store) or not reaches_this_host(address):
        return ""
    ask = permissions.Ask(permissions.LOG_RECEIVER, origin_of(url))
    if permissions.refused([ask], permissions.Asker("", "", ""), "", None, permissions.permissions_of(store)):
        return f"{address} belongs to the leader; allow it with `fairway allow log-receiver {ask.value}`"
    return ""


def confined_refusal(store: Store, address: str) -> str:
    """The same for a tenant's webhook. Raises OSError."""
    return confined_problem(store, address) or (INSIDE.format(address) if reaches_this_host(address) else "")


async def addresses_of(host: str, port: int, refused: Guard) -> list[str]:
    """Those to try, in order. Connect to these, since the name may stand for another one a moment later.

    Raises AddressRefused, OSError."""
    # Not one of the daemon's shared threads, which name servers that never answer would use up.
    resolve = functools.partial(socket.getaddrinfo, host.encode(), port, type=socket.SOCK_STREAM)
    found = await trio.to_thread.run_sync(resolve, abandon_on_cancel=True, limiter=trio.CapacityLimiter(1))
    first, *others = dict.fromkeys(str(each[4][0]) for each in found)
    if problem := refused(first):
        raise AddressRefused(problem)
    others.sort(key=lambda each: (":" in each) == (":" in first))  # IPv6 may be broken where IPv4 works
    return [first, *(each for each in others[: ADDRESSES_MAX - 1] if not refused(each))]


def is_public(address: str) -> bool:
    return ipaddress.ip_address(address).is_global


@functools.lru_cache(maxsize=32)
def trust(ca_pem: str) -> ssl.SSLContext:
    """Only these certificate authorities; without any, those of the host and the well-known ones. Blocking.

    Raises OSError."""
    if ca_pem:
        return ssl.create_default_context(cadata=ca_pem.encode("ascii", "ignore").decode())
    context = ssl.create_default_context()
    context.load_verify_locations(certifi.where())
    return context


def unreachable(host: str, error: BaseException, ca_option: str = "--ca") -> Answer:
    cause: BaseException | None = error
    while cause is not None and not isinstance(cause, ssl.SSLCertVerificationError):
        cause = cause.__cause__ or cause.__context__
    if cause is not None:
        return Answer(f"the certificate of {host} is not trusted (see {ca_option}): {cause.verify_message}", again=True)
    return Answer(f"{host} cannot be reached: {str(error) or type(error).__name__}", again=True)
