"""Defines the kinds, command-line syntax and addresses of sites in a lab (a test cluster on one machine)."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass

from lab.layout import HOST_COUNT_MAX, LabError, checked_name

PUBLIC = "public"  # hosts have public addresses on the lab's simulated internet
NAT = "nat"  # each host has a private address, and a public one that the router translates 1:1
HOME = "home"  # hosts share the router's address, and only replies get in
KINDS = (PUBLIC, NAT, HOME)
SITE_COUNT_MAX = 20
DELAY_MS_DEFAULT = 40  # round-trip time between two sites
DELAY_MS_MAX = 2000
# The last octet of the address of a site's first host, and of its first client (a namespace that sends requests).
FIRST_HOST = 11
FIRST_CLIENT = 201

FIRST_ROUTER_ADDRESS = 2  # last octet of a home router's public address
SYNTAX = "[REGION/]ZONE=KIND[:HOSTS]"
_SITE = re.compile(r"(?:(?P<region>[^/=]+)/)?(?P<name>[^/=]+)=(?P<kind>[^:]+)(?::(?P<hosts>[0-9]{1,4}))?")


@dataclass(frozen=True)
class Site:
    """Describes a LAN behind a router. Its name is its hosts' `zone`, and a region's sites form one cluster."""

    name: str
    kind: str = PUBLIC
    hosts: int = 1  # number of hosts when the lab is created
    region: str = ""


def parse_sites(text: str) -> list[Site]:
    """Parses `cloud=nat,rented=public:2` or `eu/fra=public,us/nyc=public`. Raises LabError."""
    sites = []
    for entry in text.split(","):
        match = _SITE.fullmatch(entry.strip())
        if match is None:
            raise LabError(f"{entry!r} is not a site: write {SYNTAX}, such as rented=public:2")
        sites.append(Site(match["name"], match["kind"], int(match["hosts"] or 1), match["region"] or ""))
    check_sites(sites)
    return sites


def check_sites(sites: Sequence[Site]) -> None:
    """Raises LabError if the sites are invalid."""
    if len(sites) > SITE_COUNT_MAX:
        raise LabError(f"a lab has at most {SITE_COUNT_MAX} sites")
    for site in sites:
        checked_name(site.name, "site name")
        if site.region:
            checked_name(site.region, "region name")
        if site.kind not in KINDS:
            raise LabError(f"site {site.name} has the unknown kind {site.kind!r}; the kinds are {', '.join(KINDS)}")
        if not 0 <= site.hosts <= HOST_COUNT_MAX:
            raise LabError(f"a site has 0 to {HOST_COUNT_MAX} hosts, not {site.hosts}")
        if sum(other.name == site.name for other in sites) > 1:
            raise LabError(f"two sites are named {site.name}")
    if len({bool(site.region) for site in sites}) > 1:
        raise LabError("name a region for every site, or for none")


def public_prefix(number: int) -> str:
    """Returns the first three octets of a site's public addresses, in reserved class E (RFC 1112)."""
    return f"240.0.{number}"


def lan_prefix(kind: str, number: int) -> str:
    """Returns the first three octets of a site's LAN. All home sites use the same prefix, as real homes do."""
    return {PUBLIC: public_prefix(number), NAT: f"10.99.{number}", HOME: "192.168.1"}[kind]
