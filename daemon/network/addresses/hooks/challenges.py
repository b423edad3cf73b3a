"""Sets and removes the TXT record of a DNS-01 challenge (RFC 8555, section 8.4) through a provider.

A CA follows CNAME records and may ask any name server of the zone. So the record is set at the end of the CNAME chain,
and the hook waits until all name servers of that zone have it. They are asked directly, since a resolver would cache
that the record is missing.
"""

from __future__ import annotations

import contextlib
import secrets
import socket
import time
from collections.abc import Sequence

import dns.exception
import dns.message
import dns.name
import dns.query
import dns.rcode
import dns.rdatatype
import dns.resolver
import dns.rrset

from daemon.network.addresses.hooks.provider import Failure, Provider
from proto.process import clock

TTL_S = 60
ALIASES_MAX = 8
QUERY_S_MAX = 3.0
POLL_S = 2.0
SILENT_S_MAX = 60.0  # how long to wait for name servers that do not answer this host, as behind a firewall
VISIBLE_S_MAX = 480.0
Server = tuple[str, int]


def present(provider: Provider, name: str, value: str, primary: Server | None) -> None:
    """Adds the TXT record, and waits until it is visible. Raises Failure.

    `primary`, the zone's primary name server if the hook knows it, is queried before the host's resolver.
    """
    lookup = _Lookup(primary)
    name = lookup.canonical(name)
    provider.add_text(name, value, TTL_S)
    servers = lookup.name_servers(name)
    started_s = clock.monotonic_s()
    while True:
        answers = {server: _texts_at(addresses, name) for server, addresses in servers.items()}
        lagging_servers = sorted(
            server for server, texts in answers.items() if texts is not None and value not in texts
        )
        waited_s = clock.monotonic_s() - started_s
        if not lagging_servers and (waited_s >= SILENT_S_MAX or (answers and None not in answers.values())):
            return
        if waited_s >= VISIBLE_S_MAX:
            raise Failure(
                f"the TXT record of {name} has not reached {', '.join(lagging_servers)} in {VISIBLE_S_MAX:g} s"
            )
        time.sleep(POLL_S)


def clean_up(provider: Provider, name: str, value: str, primary: Server | None) -> None:
    """Removes the TXT record. Leaves other values, which may belong to another cluster. Raises Failure."""
    provider.remove_text(_Lookup(primary).canonical(name), value)


def _texts_at(servers: Sequence[Server], name: str) -> list[str] | None:
    """Returns the name's TXT records at a name server, or None if none of its addresses answers."""
    for server in servers:
        if (answer := _query(server, name, "TXT")) is not None:
            return [record.to_text().strip('"') for record in _records(answer, name, "TXT")]
    return None


def _query(server: Server, name: str, kind: str) -> dns.message.Message | None:
    with contextlib.suppress(dns.exception.DNSException, OSError, EOFError):
        query = dns.message.make_query(name, kind)
        answer, _ = dns.query.udp_with_fallback(query, server[0], QUERY_S_MAX, server[1])
        if answer.rcode() in (dns.rcode.NOERROR, dns.rcode.NXDOMAIN):
            return answer
    return None


def _records(answer: dns.message.Message | None, name: str, kind: str) -> list[dns.rdata.Rdata]:
    name_and_type = dns.name.from_text(name), dns.rdatatype.from_text(kind)
    sets: list[dns.rrset.RRset] = answer.answer if answer is not None else []
    return [record for rrset in sets if (rrset.name, rrset.rdtype) == name_and_type for record in rrset]


class _Lookup:
    def __init__(self, primary: Server | None) -> None:
        self._primaries: list[Server] = []
        if primary is not None:
            with contextlib.suppress(OSError):  # the provider reports this error itself
                address_infos = socket.getaddrinfo(*primary, type=socket.SOCK_DGRAM)
                self._primaries = [(str(address_info[4][0]), primary[1]) for address_info in address_infos]
        self._servers = list(self._primaries)
        with contextlib.suppress(dns.exception.DNSException, OSError):
            self._servers += [(str(nameserver), 53) for nameserver in dns.resolver.Resolver().nameservers]

    def canonical(self, name: str) -> str:
        """Follows CNAME records, and returns the name at which they end.

        It ignores a CNAME that comes from a wildcard, since the wildcard stops applying once the name has a record.
        """
        for _ in range(ALIASES_MAX):
            sibling = f"_{secrets.token_hex(8)}.{name.partition('.')[2]}"
            if not (aliases := self._find(name, "CNAME")) or aliases == self._find(sibling, "CNAME"):
                return name
            name = aliases[0]
        raise Failure(f"{name} is at the end of more than {ALIASES_MAX} CNAME records")

    def name_servers(self, name: str) -> dict[str, list[Server]]:
        """Returns the addresses of the servers of the name's zone, by their names."""
        labels = name.split(".")
        ports = dict(self._primaries)
        zones = (self._find(".".join(labels[first:]), "NS") for first in range(len(labels) - 1))
        return {
            server: [
                (server_address, ports.get(server_address, 53))
                for kind in ("A", "AAAA")
                for server_address in self._find(server, kind)
            ]
            for server in next(filter(None, zones), [])
        }

    def _find(self, name: str, kind: str) -> list[str]:
        answer = next(
            (response for server in self._servers if (response := _query(server, name, kind)) is not None), None
        )
        return [record.to_text().removesuffix(".") for record in _records(answer, name, kind)]
