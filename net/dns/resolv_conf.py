"""Parses the host's resolv.conf(5) and generates those of tasks. Only `read_resolv_conf` does I/O."""

from __future__ import annotations

import ipaddress
import logging
from collections.abc import Sequence
from pathlib import Path

from net.addresses import GATEWAY_ADDRESS, PEER_DNS_ADDRESS

log = logging.getLogger(__name__)

HOST_FILE = Path("/etc/resolv.conf")
SEARCH_DOMAINS_MAX = 6  # older resolvers take no more
NO_SEARCH = "."
# A name with a dot is tried unchanged first. After the timeout, the resolver queries the name servers of other hosts.
_OPTIONS = ("ndots:1", "timeout:2", "attempts:2")
_SERVERS_MAX = 3


def read_resolv_conf(file: Path = HOST_FILE) -> str:
    try:
        return file.read_text(errors="replace")
    except OSError as error:
        log.warning("read %s: %s; names from outside the cluster will not resolve", file, error)
        return ""


def nameservers(text: str) -> tuple[str, ...]:
    """Returns the first three name servers of a resolv.conf, excluding Fairway's own."""
    servers = []
    for line in text.splitlines():
        fields = line.split()
        if len(fields) < 2 or fields[0] != "nameserver":
            continue
        try:
            ipaddress.ip_address(fields[1].partition("%")[0])
        except ValueError:
            continue
        if fields[1] not in (GATEWAY_ADDRESS, PEER_DNS_ADDRESS):
            servers.append(fields[1])
    return tuple(servers[:_SERVERS_MAX])


def search_domains(text: str) -> tuple[str, ...]:
    """Returns the search domains of a resolv.conf. The last `search` or `domain` line wins."""
    domains: tuple[str, ...] = ()
    for line in text.splitlines():
        fields = line.split()
        if len(fields) >= 2 and fields[0] in ("search", "domain"):
            domains = tuple(domain for domain in fields[1:] if domain != NO_SEARCH)
    return domains


def write_resolv_conf(
    app: str,
    domain: str,
    host_search: Sequence[str],
    search: Sequence[str] = (),
    options: Sequence[str] = (),
    *,
    with_fallback: bool = True,
) -> str:
    """Returns the resolv.conf for a task of `app`. The cluster's domains come first, since they resolve at once.

    `search` replaces the host's domains, and "." omits them. An option overrides the default of the same name.
    `with_fallback` adds the name servers of other hosts as a fallback.
    """
    domains = [f"{app}.{domain}".lower(), domain] if domain else []
    domains += [suffix for suffix in search or host_search if suffix != NO_SEARCH]
    options_by_name = {option.partition(":")[0]: option for option in (*_OPTIONS, *options)}
    lines = [
        "# Written by fairwayd: this host's name server, then those of other hosts.",
        f"nameserver {GATEWAY_ADDRESS}",
    ]
    if with_fallback:
        lines.append(f"nameserver {PEER_DNS_ADDRESS}")
    if domains:
        lines.append("search " + " ".join(list(dict.fromkeys(domains))[:SEARCH_DOMAINS_MAX]))
    lines.append("options " + " ".join(options_by_name.values()))
    return "\n".join(lines) + "\n"
