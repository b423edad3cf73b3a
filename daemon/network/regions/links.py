"""Manages a voter's connections to the API of other regions.

A ticket holds the id and secret of this region's account in a peer region. The peer's join port, where hosts and
accounts get certificates, presents the peer's current CAs and exchanges the ticket for a client certificate. The
certificate stays in memory.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Iterator
from dataclasses import dataclass

import grpc
import trio
from cryptography import x509

from daemon.leader.context import VoterContext
from daemon.node.errors import Kind, Refused
from daemon.node.identity import keys
from daemon.node.identity.certificates import certificate_pem, load_certificate, validity_unix_ms
from daemon.node.join_port.client import request_join_port
from daemon.state.rehearsal import is_rehearsal
from proto.accounts_api_pb2 import AccountProof, ExchangeRequest, VoterAddress
from proto.contexts_pb2 import GetContextReply, GetContextRequest
from proto.control_pb2_grpc import ControlStub
from proto.formats import tickets
from proto.formats.authorities import bundle_of, fingerprints, issuer_among
from proto.host_pb2 import JoinGreeting, JoinRequest
from proto.process import clock, ticker
from proto.process.grpc_trio import call
from proto.process.sockets import Sockets
from proto.regions_pb2 import Region, RegionTickets
from proto.rules.addresses import host_port_text
from proto.rules.metadata import EXPIRED, REFUSAL_CODE, REVOKED
from spec.rehearsal import HELD_BACK

CONNECT_S_MAX = 4.0  # for a connection to any voter, which takes about eight round trips
STAGGER_S = 0.25  # the delay before the next address is tried
PROBE_S_MAX = 2.0
UNCHECKED_S_MAX = 3.0  # a link that has been quiet for longer is probed before it gets a call
IDLE_S_MAX = 60.0
SWEEP_S = 1.0  # how often unused links are closed
PROBLEM_CHARACTERS_MAX = 500


@dataclass(eq=False)
class Link:
    """Holds a channel to one voter of a peer."""

    region_id: str
    channel: grpc.aio.Channel
    address: VoterAddress
    ca_pem: bytes
    answered_s: float
    calls: int = 0

    @contextlib.contextmanager
    def in_use(self) -> Iterator[None]:
        self.calls += 1
        try:
            yield
        finally:
            self.calls -= 1


class Links:
    """Pools the links to peers. Methods raise Refused: DENIED if the peer rejects the ticket, else UNAVAILABLE."""

    def __init__(self, voter: VoterContext, sockets: Sockets) -> None:
        self._voter = voter
        self._sockets = sockets
        self._current_links: dict[str, Link] = {}  # by the region's id, as are the next two
        self._connect_locks: dict[str, trio.Lock] = {}
        self._failed_addresses: dict[str, VoterAddress] = {}
        self._certificates: dict[str, x509.Certificate] = {}  # by the id of our account in the peer
        self._open: list[Link] = []
        self._link_opened = trio.Event()

    def current(self, region: Region) -> Link | None:
        link = self._current_links.get(region.meta.id)
        is_outdated = link is not None and not set(_ca_fingerprints(region)) <= set(fingerprints(link.ca_pem))
        return None if is_outdated else link

    async def checked(self, region: Region, region_tickets: RegionTickets) -> Link:
        """Returns a link that has just answered, probing or reconnecting if needed."""
        with trio.move_on_after(PROBE_S_MAX + CONNECT_S_MAX + STAGGER_S):
            async with self._connect_locks.setdefault(region.meta.id, trio.Lock()):
                link = self.current(region)
                if link is not None and trio.current_time() > link.answered_s + UNCHECKED_S_MAX:
                    try:
                        with link.in_use():
                            await _probe(link, PROBE_S_MAX)
                    except Refused:
                        self.give_up(link)
                        link = None
                self._current_links[region.meta.id] = link = link or await self.connect(region, region_tickets)
                return link
        raise Refused("no answer", Kind.UNAVAILABLE)

    def give_up(self, link: Link) -> None:
        """Stops using the link for new calls; running ones continue.

        The next connection attempt tries this link's voter last.
        """
        self._failed_addresses[link.region_id] = link.address
        if self._current_links.get(link.region_id) is link:
            del self._current_links[link.region_id]

    async def connect(self, region: Region, region_tickets: RegionTickets) -> Link:
        """Connects to the first voter that answers and has a leader."""
        # A rehearsal is a practice copy of a cluster. If it connected, the peer would think that the original moved.
        if is_rehearsal(self._voter.store):
            raise Refused(HELD_BACK, Kind.UNAVAILABLE)
        by_endpoint = {_endpoint(address): address for address in (*region.fixed_addresses, *region.report.voters)}
        addresses = sorted(
            by_endpoint.values(), key=lambda address: address == self._failed_addresses.get(region.meta.id)
        )
        links: list[Link] = []
        problems = {endpoint: Refused("no answer", Kind.UNAVAILABLE) for endpoint in by_endpoint}

        async def attempt(address: VoterAddress, failed: trio.Event) -> None:
            try:
                links.append(await self._open_link(region, region_tickets, address))
                nursery.cancel_scope.cancel()
            except Refused as refusal:
                problems[_endpoint(address)] = refusal
                failed.set()

        with trio.move_on_after(CONNECT_S_MAX):
            async with trio.open_nursery() as nursery:
                for address in addresses:
                    nursery.start_soon(attempt, address, failed := trio.Event())
                    with trio.move_on_after(STAGGER_S):
                        await failed.wait()
        if links:
            return links[0]
        if denial := next((problem for problem in problems.values() if problem.kind is Kind.DENIED), None):
            raise denial
        text = "; ".join(f"{endpoint}: {problem.message}" for endpoint, problem in problems.items())
        raise Refused(text[:PROBLEM_CHARACTERS_MAX] or "none of its voters has a public address", Kind.UNAVAILABLE)

    async def run(self) -> None:
        """Closes unneeded channels until cancelled.

        Closes those to a removed region even if calls are running on them.
        """
        try:
            while True:
                if not self._open:
                    self._link_opened = trio.Event()
                    await self._link_opened.wait()
                await ticker.sleep(SWEEP_S)
                for link in list(filter(self._should_close, self._open)):
                    await self._close(link)
        finally:
            with trio.CancelScope(shield=True):
                for link in list(self._open):
                    await self._close(link)

    def _should_close(self, link: Link) -> bool:
        if link.region_id and link.region_id not in self._voter.store.table(Region):
            return True
        idle_s_max = IDLE_S_MAX if self._current_links.get(link.region_id) is link else SWEEP_S
        return not link.calls and trio.current_time() > link.answered_s + idle_s_max

    async def _close(self, link: Link) -> None:
        self._open.remove(link)
        if self._current_links.get(link.region_id) is link:
            del self._current_links[link.region_id]
        await call(link.channel.close(None))

    async def _open_link(self, region: Region, region_tickets: RegionTickets, address: VoterAddress) -> Link:
        ca_pem, client_certificate_pem = await self._credentials_for(region, region_tickets, address)
        endpoint = host_port_text(address.host, address.api_port)
        channel = self._voter.peers.foreign_channel(
            endpoint, ca_pem, client_certificate_pem, region_tickets.key_pem, CONNECT_S_MAX
        )
        link = Link(region.meta.id, channel, address, ca_pem, -math.inf)
        self._open.append(link)
        self._link_opened.set()
        with link.in_use():
            await _probe(link, CONNECT_S_MAX)
        return link

    async def _credentials_for(
        self, region: Region, region_tickets: RegionTickets, address: VoterAddress
    ) -> tuple[bytes, bytes]:
        """Returns the peer's CAs, and a client certificate from the newest of them."""
        ticket = region_tickets.ticket
        request_pem = keys.certificate_request_pem(keys.load_private_key(region_tickets.key_pem))
        masked_secret = tickets.mask(ticket.secret, tickets.digest(ticket.secret), request_pem)
        proof = AccountProof(account_id=ticket.account_id, masked_secret=masked_secret)
        request = JoinRequest(exchange=ExchangeRequest(certificate_request_pem=request_pem, account=proof))
        certificate = self._certificates.get(ticket.account_id)

        def needs_new_certificate(greeting: JoinGreeting) -> bool:
            if (
                certificate is None
                or issuer_among(certificate, x509.load_pem_x509_certificates(bundle_of(greeting))[-1:]) is None
            ):
                return True
            begins_unix_ms, ends_unix_ms = validity_unix_ms(certificate)
            return not begins_unix_ms <= clock.unix_ms() < (begins_unix_ms + ends_unix_ms) // 2

        try:
            endpoint = address.host, address.join_port
            reply, greeting = await request_join_port(
                *endpoint, _ca_fingerprints(region), request, clock.unix_ms(), self._sockets, needs_new_certificate
            )
        except Refused as refusal:
            raise Refused(_join_port_problem(refusal), Kind.UNAVAILABLE) from refusal
        except UnicodeError:
            raise Refused("that is not a valid host name", Kind.UNAVAILABLE) from None
        answer = reply.exchange
        if answer.error:
            is_final = answer.code in (REVOKED, EXPIRED, Kind.DENIED.value)
            raise Refused(printable(answer.error), Kind.DENIED if is_final else Kind.UNAVAILABLE, answer.code[:32])
        if certificate is None or reply.HasField("exchange"):
            try:
                certificate = self._certificates[ticket.account_id] = load_certificate(
                    answer.credential.certificate_pem
                )
            except ValueError:
                raise Refused("its join port gave no certificate", Kind.UNAVAILABLE) from None
        return bundle_of(greeting), certificate_pem(certificate)


def code_of(error: grpc.aio.AioRpcError) -> str:
    """Returns the error's refusal code, which is empty unless a daemon refused the call."""
    return next((str(value) for key, value in error.trailing_metadata() or () if key == REFUSAL_CODE), "")


def failure_of(error: grpc.aio.AioRpcError) -> Refused:
    """Converts the gRPC error of one of this region's own calls to Refused.

    Omits gRPC's message, which varies between attempts.
    """
    if code := code_of(error):
        kind = Kind.DENIED if code in (REVOKED, EXPIRED) else Kind.UNAVAILABLE
        return Refused(printable(error.details() or code), kind, code[:32])
    if error.code() is grpc.StatusCode.UNIMPLEMENTED:
        return Refused("it runs a version of Fairway without regions", Kind.UNAVAILABLE)
    return Refused("its API port does not answer", Kind.UNAVAILABLE)


def printable(text: str) -> str:
    return "".join(character if character.isprintable() else " " for character in text[:PROBLEM_CHARACTERS_MAX])


async def _probe(link: Link, seconds_max: float) -> None:
    pending_call = ControlStub(link.channel).GetContext(GetContextRequest(), timeout=seconds_max)
    try:
        reply: GetContextReply = await call(pending_call)
    except grpc.aio.AioRpcError as error:
        raise failure_of(error) from error
    except ConnectionAbortedError as error:
        raise Refused("the connection was closed", Kind.UNAVAILABLE) from error
    finally:
        pending_call.cancel()
    if not reply.has_leader:
        raise Refused("it has no leader", Kind.UNAVAILABLE)
    link.answered_s = trio.current_time()


def _ca_fingerprints(region: Region) -> list[bytes]:
    return fingerprints(region.report.ca_pem) if region.report.ca_pem else [region.invited_ca_sha256]


def _endpoint(address: VoterAddress) -> str:
    return host_port_text(address.host, address.join_port)


def _join_port_problem(refusal: Refused) -> str:
    """Rewords an error of `request_join_port`, whose messages are written for a joining host."""
    if isinstance(cause := refusal.__cause__, OSError):
        return (cause.strerror or "it cannot be reached").lower()
    if refusal.kind is Kind.DENIED:
        return f"it is not a host of that region ({cause or 'its CA is another'})"
    return "it does not answer as a join port"
