"""Announces and discovers the join ports of voters by multicast DNS (RFC 6762, 6763). All calls block.

zeroconf runs an asyncio loop in its own thread when it is created in a thread without one.

The "join port" is the TCP port on which a voter admits new hosts.
"""

from __future__ import annotations

import contextlib
import ipaddress
import itertools
import logging
import time

from zeroconf import Error, InterfaceChoice, IPVersion, ServiceBrowser, ServiceInfo, Zeroconf

SERVICE = "_fairway._tcp.local."
ANSWERS_MAX = 64
_LISTEN_S = 1.5  # a responder waits a second before it repeats an answer

# Otherwise zeroconf logs a traceback for each interface that has no route for multicast, such as loopback.
logging.getLogger("zeroconf").setLevel(logging.ERROR)


def query_join_ports(version: int, address: str) -> list[tuple[str, int]]:
    """Returns the join ports announced over IP `version` on the interface of `address`, or on all. Raises OSError."""
    names: set[str] = set()
    with contextlib.closing(_open(version, address)) as mdns:
        browser = ServiceBrowser(mdns, SERVICE, handlers=[lambda name, **_: names.add(name)])
        time.sleep(_LISTEN_S)
        browser.cancel()
        join_ports: list[tuple[str, int]] = []
        for name in itertools.islice(names, ANSWERS_MAX):
            with contextlib.suppress(Error):  # a name that is not valid
                service = ServiceInfo(SERVICE, name)
                if service.load_from_cache(mdns) and service.port:
                    join_ports += [(candidate, service.port) for candidate in service.parsed_addresses()[:1]]
        return join_ports


def announce(node_id: str, address: str, port: int) -> Zeroconf:
    """Answers on the interface of `address` until the result is closed. Raises OSError."""
    # The server name is not the host's name, which Avahi may be announcing with other addresses.
    service = ServiceInfo(
        SERVICE, f"{node_id}.{SERVICE}", port, server=f"fairway-{node_id}.local.", parsed_addresses=[address]
    )
    mdns = _open(ipaddress.ip_address(address).version, address)
    try:
        mdns.register_service(service, cooperating_responders=True)  # the name is unique without probing
    except BaseException:
        mdns.close()
        raise
    return mdns


def _open(version: int, address: str) -> Zeroconf:
    try:
        return Zeroconf(
            interfaces=[address] if address else InterfaceChoice.All,
            ip_version=IPVersion.V4Only if version == 4 else IPVersion.V6Only,
        )
    except RuntimeError as error:  # no such interface
        raise OSError(str(error)) from error
