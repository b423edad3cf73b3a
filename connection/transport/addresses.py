"""Finds the daemon addresses that accept connections, and explains why others do not."""

from __future__ import annotations

import os
import queue
import socket
import threading
from collections.abc import Callable, Iterator, Sequence
from itertools import chain

from connection.failure import CommandFailed
from proto.rules import ports
from proto.rules.addresses import address_in, host_port_text

API_PORT_DEFAULT = ports.API
SOCKET_DEFAULT = "/run/fairway/fairwayd.sock"
HEAD_START_S = 0.25  # the delay before the next address is tried in parallel, as in RFC 8305
RECORDS_MAX = 64  # DNS records per name

Probed = tuple[str, OSError | None]


def host_port(address: str) -> tuple[str, int]:
    """Parses "host", "host:port" or "[v6]:port"."""
    host, colon, port = address.rpartition(":")
    if not colon or (":" in host and not host.startswith("[")):
        return address.strip("[]"), API_PORT_DEFAULT
    if not port.isdigit():
        raise CommandFailed(f"connect to {address}", "this is not host:port")
    return host.strip("[]"), int(port)


def probed(endpoint: str, probe: Callable[[str], None]) -> Probed:
    """Runs `probe` on an endpoint, and returns the endpoint with its error or None."""
    try:
        probe(endpoint)
    except OSError as error:
        return endpoint, error
    except (UnicodeError, OverflowError):
        return endpoint, OSError("this is not a valid address")
    return endpoint, None


def race(endpoints: Sequence[str], probe: Callable[[str], None]) -> Iterator[Probed]:
    """Probes addresses concurrently, and yields each with its error or None as its probe finishes.

    An unresponsive address delays the next by only HEAD_START_S.
    """
    results: queue.SimpleQueue[Probed | Exception] = queue.SimpleQueue()

    def run(endpoint: str) -> None:
        try:
            results.put(probed(endpoint, probe))
        except Exception as error:
            results.put(error)

    pending_endpoints = list(endpoints)
    remaining_count = len(endpoints)
    while remaining_count:
        if pending_endpoints:
            threading.Thread(target=run, args=(pending_endpoints.pop(0),), daemon=True).start()
        try:
            result = results.get(timeout=HEAD_START_S if pending_endpoints else None)
        except queue.Empty:
            continue
        if isinstance(result, Exception):
            raise result
        remaining_count -= 1
        yield result


def race_records(
    endpoints: Sequence[str], probe: Callable[[str], None], resolve: Callable[[str], Sequence[str]]
) -> Iterator[tuple[str, str, OSError | None]]:
    """Works like `race`, but resolves names and yields (name, resolved address, error).

    A name is yielded once for each DNS record that answers, since some may point to hosts that are down or are not
    voters.
    """
    reachable_addresses: dict[str, Iterator[str]] = {}

    def probe_records(endpoint: str) -> None:
        results = race(resolve(endpoint), probe)
        failure = OSError("it has no address")
        for address, error in results:
            if error is None:
                reachable_addresses[endpoint] = chain(
                    [address], (later_address for later_address, later_error in results if later_error is None)
                )
                return
            failure = error
        raise failure

    for endpoint, error in race(endpoints, probe_records):
        for address in reachable_addresses[endpoint] if error is None else [endpoint]:
            yield endpoint, address, error


def records_of(endpoint: str) -> list[str]:
    """Resolves a name to its addresses, blocking on DNS. Raises OSError."""
    if endpoint.startswith("/"):
        return [endpoint]
    host, port = host_port(endpoint)
    if address_in(host) is not None:
        return [endpoint]
    records = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    return list(dict.fromkeys(host_port_text(str(record[4][0]), port) for record in records))[:RECORDS_MAX]


def why_unreachable(endpoint: str, error: OSError, *, for_one_host: bool = False) -> str:
    """Returns a message with advice. `for_one_host` says that the command ignores the current context."""
    if not endpoint.startswith("/"):
        return f"{endpoint} does not answer ({error.strerror or error})"
    if isinstance(error, PermissionError):
        return f"you may not use {endpoint}; run as root, or choose a context (fairway context ls)"
    if isinstance(error, FileNotFoundError | ConnectionRefusedError):
        has_systemd = os.path.isdir("/run/systemd/system")  # noqa: PTH112
        start = "systemctl start fairwayd" if has_systemd else "containerd first, then fairwayd"
        alternative = "choose a cluster with --context, --socket or 'fairway context use'"
        if for_one_host:
            alternative = "run the command on a host, such as with --context ssh://root@HOST"
        return f"no fairwayd listens on {endpoint}; start it ({start}), or {alternative}"
    return f"{endpoint}: {error.strerror or error}"
