"""Builds the packets that answer a client's query, and caches them ready to be sent.

A "destination" is what a name resolves to: a service's virtual address, or a task. A "fault" is an object whose names
could not be computed. The "asker" is the client. `FOREIGN` marks a name that is not the cluster's, and is forwarded.
"""

from __future__ import annotations

import logging
import random
import threading
import time
from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from net.desired_changes import Change, DesiredIndex
from net.dns import messages as message
from net.dns.lookups import Lookups
from net.dns.messages import MalformedMessage, Query, Record
from net.dns.model import Destination, DnsClient, Outcome, Resolution
from net.dns.names import NameIndex
from net.model import DesiredNetwork
from proto.process.fault_boundary import describe

log = logging.getLogger(__name__)

SERVICE_TTL_SECONDS = 5  # a virtual address stays as long as its service
TASK_TTL_SECONDS = 1
NEGATIVE_TTL_SECONDS = 1  # a missing service may be deployed at any moment
ADDRESSES_PER_ANSWER_MAX = 16
SERVICES_PER_ANSWER_MAX = 64
ORDERS_MAX = 16  # the number of cached orderings of an answer with several addresses
CACHE_BYTES_MAX = 8 << 20
CACHED_QUERY_BYTES_MAX = 300
_ENTRY_BYTES = 250  # memory overhead of a cache entry, in addition to its packets

_ADDRESS_KINDS = (message.TYPE_A, message.TYPE_AAAA)
_CODES = {
    Outcome.FOUND: message.NO_ERROR,
    Outcome.MISSING: message.NAME_ERROR,
    Outcome.UNKNOWN_ASKER: message.SERVER_FAILURE,
    Outcome.REFUSED: message.REFUSED,
}


@dataclass(frozen=True, slots=True)
class ForwardedQuery:
    """Describes a query to forward to upstream servers."""

    query: Query
    servers: tuple[str, ...]  # empty: the host's name servers
    # Whether to answer NXDOMAIN if no upstream server answers, because the name is below a cluster name.
    nxdomain_if_unanswered: bool
    if_missing: bytes = b""  # the answer to send instead of an upstream NXDOMAIN
    isolated_tenant: str = ""  # the client's tenant, if it is isolated; all its tasks share one limit


# An answer without its identifier, in one or more orderings of its addresses.
Packets = tuple[bytes, ...]


@dataclass
class AnswerCache:
    """Caches UDP answers, keyed by the query without its identifier.

    The whole cache is discarded when any name changes, and when it is full.
    """

    by_client: dict[DnsClient, dict[bytes, Packets]] = field(default_factory=dict)
    size_bytes: int = 0


class Answers:
    """Answers queries for the cluster's names. Thread-safe."""

    def __init__(self, seed: int | None = None) -> None:
        self.ready = AnswerCache()  # the cached answers, ready to be sent
        self.failure = ""  # why the names are out of date, unless a single object is at fault
        self._names = NameIndex()
        self._lookups = Lookups()
        self._missed_services: set[str] = set()  # ids of the services that changed during a failure
        self._lock = threading.Lock()
        self._random = random.Random(seed)  # noqa: S311 - spreads load, keeps no secret

    @property
    def faults(self) -> dict[str, str]:
        return self._names.faults

    def advance(self, index: DesiredIndex, desired: DesiredNetwork, retry: bool = False) -> Change:
        """Updates `index` to `desired` and returns the change. Nothing else may update `index`.

        Later queries see the new state. With `retry`, objects with a fault are tried again.
        """
        with self._lock:  # the server threads read the index too
            change = index.advance(desired)
            names_change = change
            if self.failure:
                names_change = (
                    DesiredIndex()
                    .advance(desired)
                    .then(Change(regions=True, services=self._missed_services | change.services))
                )
            elif retry and self.faults:
                names_change = change.then(Change(policies=True, services=set(self.faults)))
            if names_change:
                self._advance_names(index, desired, names_change)
            return change

    def _advance_names(self, index: DesiredIndex, desired: DesiredNetwork, change: Change) -> None:
        """Updates the names. Never raises, since the firewall must get the change in any case."""
        try:
            self._names.advance(desired, index, change)
            self.failure = ""
            self._missed_services = set()
        except Exception as error:
            if describe(error) != self.failure:
                log.exception("the names cannot be updated")
            self.failure = describe(error)
            self._missed_services = change.services
        self.ready = AnswerCache()

    def cache_for(self, address: str) -> tuple[AnswerCache, dict[bytes, Packets] | None]:
        """Returns the cache and this client's part of it. The part is None for an unknown client."""
        with self._lock:
            cache = self.ready
            try:
                client = self._names.asker(address)
            # Raising here would end the server thread; `answer` raises the error again, for this client only.
            except Exception:
                return cache, None
            return cache, cache.by_client.setdefault(client, {}) if isinstance(client, DnsClient) else None

    def reach_of(self, service_id: str) -> frozenset[str]:
        """Returns the ids of the services that policies let this service reach."""
        with self._lock:
            return self._names.reach_of(service_id)

    def answer(self, data: bytes, address: str, port: int = 0, *, tcp: bool = False) -> Packets | ForwardedQuery | None:
        """Returns the answer, a query to forward, or None to send no reply. Caches UDP answers."""
        try:
            query = message.read_query(data)
        except MalformedMessage:
            error = message.write_error(data, message.FORMAT_ERROR)
            return None if error is None else (error[2:],)
        if (code := _unsupported_query_code(query)) is not None:
            return (message.write_response(query, code, authoritative=False)[2:],)
        with self._lock:
            client = self._names.asker(address)
            cacheable = not tcp and len(data) <= CACHED_QUERY_BYTES_MAX
            if isinstance(client, DnsClient) and client.runs_nginx and not tcp and query.kind in _ADDRESS_KINDS:
                client = replace(client, has_ipv4=self._lookups.follows_ipv4(query, address, port, time.monotonic()))
                cacheable = False  # do not cache: `follows_ipv4` must see each of these queries
            resolution = self._names.resolve(query.name, query.kind, client)
            if resolution.outcome is Outcome.FOREIGN and isinstance(client, DnsClient) and client.internal_only:
                resolution = Resolution(Outcome.MISSING)
            bytes_max = message.MESSAGE_BYTES_MAX if tcp else query.udp_bytes_max
            if resolution.outcome is Outcome.FOREIGN:
                servers, tenant = (
                    (client.servers, client.isolated_tenant) if isinstance(client, DnsClient) else ((), "")
                )
                fallback = (
                    data[:2] + self._packets(query, resolution.otherwise, bytes_max)[0] if resolution.otherwise else b""
                )
                return ForwardedQuery(query, servers, resolution.nxdomain_if_unanswered, fallback, tenant)
            if message.TYPE_META_FIRST <= query.kind < message.TYPE_ANY:
                return (message.write_response(query, message.REFUSED)[2:],)
            packets = self._packets(query, resolution, bytes_max)
            if isinstance(client, DnsClient) and cacheable:
                self._cache_answer(client, data[2:], packets)
            return packets

    def _cache_answer(self, client: DnsClient, key: bytes, packets: Packets) -> None:
        cache = self.ready
        cache.by_client.setdefault(client, {})[key] = packets
        cache.size_bytes += len(key) + sum(map(len, packets)) + _ENTRY_BYTES
        if cache.size_bytes > CACHE_BYTES_MAX:
            self.ready = AnswerCache()

    def _packets(self, query: Query, resolution: Resolution, bytes_max: int) -> Packets:
        if resolution.services and query.kind in (message.TYPE_SRV, message.TYPE_ANY):
            return (self._srv_response(query, resolution, bytes_max)[2:],)
        destinations = resolution.destinations
        if len(destinations) > 1:
            order_count = min(len(destinations), ORDERS_MAX)
            first_destinations = self._random.sample(destinations, order_count)
            orderings = (self._shuffle_rest(destination, destinations) for destination in first_destinations)
            return tuple(_address_response(query, resolution, order, bytes_max)[2:] for order in orderings)
        return (_address_response(query, resolution, destinations, bytes_max)[2:],)

    def _shuffle_rest(self, first: Destination, destinations: Sequence[Destination]) -> list[Destination]:
        others = [destination for destination in destinations if destination is not first]
        return [first, *self._random.sample(others, len(others))]

    def _srv_response(self, query: Query, resolution: Resolution, bytes_max: int) -> bytes:
        """Builds an SRV response, with the targets' addresses if they fit."""
        targets = list(resolution.services)
        self._random.shuffle(targets)
        answers = []
        additional = []
        for destination, port in targets[:SERVICES_PER_ANSWER_MAX]:
            ttl_seconds = TASK_TTL_SECONDS if destination.task else SERVICE_TTL_SECONDS
            answers.append(message.service_record(destination.name, port, ttl_seconds))
            owner = message.write_name(destination.name)
            addresses = filter(None, (destination.address, destination.address_ipv6))
            additional += [message.address_record(address, ttl_seconds, owner) for address in addresses]
        for extra_records in (additional, []):
            response = message.write_response(query, message.NO_ERROR, answers, additional=extra_records)
            if len(response) <= bytes_max:
                return response
        return message.truncated(query, response, bytes_max)


def _address_response(
    query: Query, resolution: Resolution, destinations: Sequence[Destination], bytes_max: int
) -> bytes:
    """Builds a response with as many addresses as fit, instead of an empty truncated one."""
    ttl_seconds = TASK_TTL_SECONDS if any(destination.task for destination in destinations) else SERVICE_TTL_SECONDS
    records: list[Record] = []
    if query.kind in (message.TYPE_A, message.TYPE_ANY):
        records += [message.address_record(destination.address, ttl_seconds) for destination in destinations]
    if query.kind == message.TYPE_AAAA:
        records += [
            message.address_record(destination.address_ipv6, ttl_seconds)
            for destination in destinations
            if destination.address_ipv6
        ]
    if query.kind in (message.TYPE_PTR, message.TYPE_ANY) and resolution.pointer:
        records.append(Record(message.TYPE_PTR, message.write_name(resolution.pointer), TASK_TTL_SECONDS))
    if query.kind == message.TYPE_SOA and resolution.zone and query.name == resolution.zone:
        records.append(message.authority_record(resolution.zone, NEGATIVE_TTL_SECONDS, message.THE_QUESTION))
    if not records:
        code = _CODES[resolution.outcome]
        is_definitive = code in (message.NO_ERROR, message.NAME_ERROR)
        authority = [message.authority_record(resolution.zone, NEGATIVE_TTL_SECONDS)] if is_definitive else []
        response = message.write_response(query, code, authority=authority, authoritative=is_definitive)
        return response if len(response) <= bytes_max else message.truncated(query)
    records = records[:ADDRESSES_PER_ANSWER_MAX]
    available_bytes = bytes_max - 12 - len(query.question) - (11 if query.edns else 0)  # header, question, EDNS
    record_bytes = len(records[0].data) + 12
    return message.write_response(query, message.NO_ERROR, records[: max(1, available_bytes // record_bytes)])


def _unsupported_query_code(query: Query) -> int | None:
    """Returns the response code for a well-formed but unsupported query, or None."""
    if query.edns and query.edns_version:
        return message.BAD_VERSION
    if not query.standard:
        return message.NOT_IMPLEMENTED
    if query.record_class != message.CLASS_IN:
        return message.REFUSED
    return None
