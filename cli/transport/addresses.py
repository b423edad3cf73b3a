"""Where a daemon may listen: finds the addresses that accept connections, and explains those that do not."""

from __future__ import annotations

import os
import queue
import socket
import threading
from collections.abc import Callable, Iterator, Sequence
from itertools import chain

from cli.failure import CommandFailed
from proto.rules.addresses import address_in, host_port_text

API_PORT_DEFAULT = 7443
SOCKET_DEFAULT = "/run/fairway/fairwayd.sock"
HEAD_START_S = 0.25  # of each address before the next one is tried too, as in RFC 8305
RECORDS_MAX = 64  # of one name

Probed = tuple[str, OSError | None]


def host_port(address: str) -> tuple[str, int]:
    """ "host", "host:port" or "[v6]:port"."""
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
    """Each place with the error of its probe, in the order in which they answer. A silent one delays the next by
    HEAD_START_S only."""
    results: queue.SimpleQueue[Probed | Exception] = queue.SimpleQueue()

    def run(place: str) -> None:
        try:
            results.put(probed(place, probe))
        except Exception as error:
            results.put(error)

    waiting, left = list(places), len(places)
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
    """As `race`, with the address to connect to. A name comes once for each of its records that answers: some may be
    of hosts that are down, or that are no voters."""
    answering: dict[str, Iterator[str]] = {}

    def probe_records(place: str) -> None:
        results, failure = race(resolve(place), probe), OSError("it has no address")
        for address, error in results:
            if error is None:
                answering[place] = chain([address], (each for each, failed in results if failed is None))
                return
            failure = error
        raise failure

    for place, error in race(places, probe_records):
        for address in answering[place] if error is None else [place]:
            yield place, address, error


def records_of(place: str) -> list[str]:
    """Blocking. Raises OSError."""
    if place.startswith("/"):
        return [place]
    host, port = host_port(place)
    if address_in(host) is not None:
        return [place]
    found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    return list(dict.fromkeys(host_port_text(str(each[4][0]), port) for each in found))[:RECORDS_MAX]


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
