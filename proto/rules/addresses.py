"""IP addresses in all their spellings, and those that lead to a host itself or to its cloud's credentials. Pure."""

from __future__ import annotations

import re
import socket
from collections.abc import Iterable
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import Any

IpAddress = IPv4Address | IPv6Address
IpNetwork = IPv4Network | IPv6Network

API_NAME = "api.fairway"  # in the certificate of every voter: what clients of the API expect
# AWS, Google, Azure, OpenStack and others; over IPv6 AWS and Google.
METADATA_SERVICES = ("169.254.169.254", "fd00:ec2::254", "fd20:ce::254")
# Documentation addresses (RFC 5737, RFC 3849): the kernel is asked for the route, nothing is ever sent.
ANYWHERE = {4: "192.0.2.1", 6: "2001:db8::1"}
_HOST_NAME = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9.-]{0,252})")
# RFC 1918, 6598 and 4193
PRIVATE_RANGES = ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "fc00::/7")
_BENCHMARK_RANGE = "198.18.0.0/15"  # RFC 2544
_NAT64 = IPv6Network("64:ff9b::/96")


def parse_address(text: str) -> IpAddress:
    """Reads an address that a user wrote. Raises ValueError."""
    return ip_address(_without_zone(text))


def parse_network(text: str) -> IpNetwork:
    """Reads a network, or a single address, that a user wrote. Raises ValueError."""
    return ip_network(_without_zone(text))


def _without_zone(text: str) -> str:
    """Python accepts fe80::1%eth0. A zone names an interface of one host, so a cluster cannot use it."""
    if "%" in text:
        raise ValueError(f"{text!r} has a zone; remove the '%' and the interface after it")
    return text


def address_in(host: str) -> IpAddress | None:
    """Where a connection to the host of a URL goes: 127.1, 0x7f000001 and ::ffff:127.0.0.1 are all 127.0.0.1. None
    for a name."""
    text = _ascii(host).partition("%")[0]
    try:
        found = ip_address(text) if ":" in text else IPv4Address(socket.inet_aton(text))
    except (OSError, ValueError):
        return None
    if isinstance(found, IPv6Address):
        return IPv4Address(found.packed[-4:]) if found.ipv4_mapped is not None or found in _NAT64 else found
    return found


def is_loopback(host: str) -> bool:
    """Whether a name or address can only mean the host that connects to it."""
    if (address := address_in(host)) is not None:
        return address.is_loopback or address.is_unspecified
    return f".{_ascii(host).lower()}".endswith(".localhost")


def is_metadata(host: str) -> bool:
    """Also every other link-local address: clouds have further services for the host there."""
    address = address_in(host)
    return address is not None and (address.is_link_local or str(address) in METADATA_SERVICES)


def is_on_internet(address: str) -> bool:
    """Whether packets to a host's address may cross a public network."""
    local = is_in(address, (*PRIVATE_RANGES, _BENCHMARK_RANGE)) or is_loopback(address) or is_metadata(address)
    return address_in(address) is not None and not local


def host_port_text(host: str, port: int) -> str:
    """host:port, with an IPv6 address in brackets."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def split_place(text: str, default_port: int) -> tuple[str, int]:
    """(host, port) of "host", "host:port", "10.0.0.1:7445", "fd00::1" or "[fd00::1]:7445". Raises ValueError."""
    text = text.strip()
    bracketed = re.fullmatch(r"\[([0-9A-Fa-f:.]+)\](?::([0-9]+))?", text)
    if bracketed:
        host, port = bracketed[1], bracketed[2]
    elif text.count(":") > 1:
        host, port = text, None  # a bare IPv6 address
    else:
        host, separator, rest = text.partition(":")
        port = rest if separator else None
    number = int(port) if port and port.isascii() and port.isdecimal() else None
    well_formed = _HOST_NAME.fullmatch(host) or re.fullmatch(r"[0-9A-Fa-f:.]+", host)
    if not well_formed or (port is not None and (number is None or not 0 < number < 65_536)):
        raise ValueError(f"{text!r} is not an address: write HOST, HOST:PORT or [IPV6]:PORT")
    return host, number if number is not None else default_port


def pools_of(settings: Any) -> tuple[str, ...]:
    """The CIDRs of tasks and services, of a cluster's NetworkSettings."""
    return tuple(filter(None, (settings.host_pool, settings.vip_pool, settings.ipv6_prefix)))


def is_in(host: str, cidrs: Iterable[str]) -> bool:
    address = address_in(host)
    return address is not None and any(address in ip_network(cidr) for cidr in cidrs)


def _ascii(host: str) -> str:
    """As Python passes it to the resolver, which turns full-width digits into plain ones."""
    try:
        return host.encode("idna").decode().rstrip(".")
    except UnicodeError:
        return host
