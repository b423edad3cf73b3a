"""Finds the daemon addresses that accept connections, and explains why others do not."""

from __future__ import annotations

import os
import queue
import socket
import threading
from collections.abc import Callable, Iterator, Sequence
from itertools import chain

from cli.failure import CommandFailed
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


def probed(place: str, probe: Callable[[str], None]) -> Probed:
    try:
        probe(place)
    except OSError as error:
        return place, error
    except (UnicodeError, OverflowError):
        return place, OSError("this is not a valid address")
    return place, None


def race(places: Sequence[str], probe: Callable[[str], None]) -> Iterator[Probed]:
    """Probes addresses concurrently, and yields each with its error or None as its probe finishes.

    An unresponsive address delays the next by only HEAD_START_S.
    """
    results: queue.SimpleQueue[Probed | Exception] = queue.SimpleQueue()

    def run(place: str) -> None:
        try:
            results.put(probed(place, probe))
        except Exception as error:
            results.put(error)

    waiting = list(places)
    left = len(places)
    while left:
        if waiting:
            threading.Thread(target=run, args=(waiting.pop(0),), daemon=True).start()
        try:
            result = results.get(timeout=HEAD_START_S if waiting else None)
        except queue.Empty:
            continue
        if isinstance(result, Exception):
            raise result
        left -= 1
        yield result


def race_records(
    places: Sequence[str], probe: Callable[[str], None], resolve: Callable[[str], Sequence[str]]
) -> Iterator[tuple[str, str, OSError | None]]:
    """Works like `race`, but resolves names and yields (name, resolved address, error).

    A name is yielded once for each DNS record that answers, since some may point to hosts that are down or are not
    voters.
    """
    answering: dict[str, Iterator[str]] = {}

    def probe_records(place: str) -> None:
        results = race(resolve(place), probe)
        failure = OSError("it has no address")
        for address, error in results:
            if error is None:
                answering[place] = chain([address], (other for other, failed in results if failed is None))
                return
            failure = error
        raise failure

    for place, error in race(places, probe_records):
        for address in answering[place] if error is None else [place]:
            yield place, address, error


def records_of(place: str) -> list[str]:
    """Resolves a name to its addresses, blocking on DNS. Raises OSError."""
    if place.startswith("/"):
        return [place]
    host, port = host_port(place)
    if address_in(host) is not None:
        return [place]
    records = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    return list(dict.fromkeys(host_port_text(str(record[4][0]), port) for record in records))[:RECORDS_MAX]


def why_unreachable(place: str, error: OSError, *, for_one_host: bool = False) -> str:
    """Returns a message with advice. `for_one_host` says that the command ignores the current context."""
    if not place.startswith("/"):
        return f"{place} does not answer ({error.strerror or error})"
    if isinstance(error, PermissionError):
        return f"you may not use {place}; run as root, or choose a context (fairway context ls)"
    if isinstance(error, FileNotFoundError | ConnectionRefusedError):
        has_systemd = os.path.isdir("/run/systemd/system")  # noqa: PTH112
        start = "systemctl start fairwayd" if has_systemd else "containerd first, then fairwayd"
        other = "choose a cluster with --context, --socket or 'fairway context use'"
        if for_one_host:
            other = "run the command on a host, such as with --context ssh://root@HOST"
        return f"no fairwayd listens on {place}; start it ({start}), or {other}"
    return f"{place}: {error.strerror or error}"
