"""Exchanges reports between this leader and each peer region, through both outgoing and incoming calls.

Either direction carries both reports, so a peer that was restored or has moved is found again as soon as it calls.

A report describes a region: its voters, gateways and exported services. A ticket is this region's credential for a
peer. While two regions are being paired, the caller also "offers" the peer a ticket for its own API.
"""

from __future__ import annotations

import contextlib
import logging
import math
from collections import deque
from collections.abc import Callable
from copy import deepcopy
from dataclasses import dataclass, field
from functools import partial

import grpc
import trio

from daemon.access.revocations import revocation_key
from daemon.leader.context import VoterContext
from daemon.leader.loops import Loop, changes_to, for_each
from daemon.network.regions import pairing
from daemon.network.regions.credentials import key_for, seal_tickets, tickets_of
from daemon.network.regions.links import Link, Links, failure_of
from daemon.network.regions.own_report import own_report
from daemon.network.regions.peer_report import digest_of
from daemon.network.regions.plan import SAMPLES_MAX, after_answer, after_failure
from daemon.node.errors import Kind, Refused
from daemon.state.draft import Draft, preview
from proto.accounts_pb2 import Account
from proto.control_pb2_grpc import ControlStub
from proto.process import clock, ticker
from proto.process.grpc_trio import call
from proto.regions_api_pb2 import ExchangeReportsReply, ExchangeReportsRequest
from proto.regions_pb2 import Region, RegionReport, RegionTickets
from proto.rules.metadata import NOT_PAIRED

logger = logging.getLogger(__name__)

EVERY_S = 2.0  # between exchanges with a peer
REFUSED_EVERY_S = 300.0  # the interval if the peer refuses this region; each attempt adds to the peer's audit log
CALL_S_MAX = 3.0
REPORT_INTERVAL_S_MIN = 1.0  # between reports accepted from a peer's calls; each is a write
PROBLEM_INTERVAL_S_MIN = 60.0  # between writes of a new error message for the same outage


@dataclass
class _Peer:
    """Holds the state of a peer that the leader keeps only in memory."""

    heard_s: float | None = None  # when it last answered
    failing_since_s: float | None = None
    report_taken_s: float = -math.inf  # when a report from one of its calls was last stored
    problem_written_s: float = -math.inf
    peer_known_sha256: bytes = b""  # the digest of the last of our reports that the peer has stored
    samples_ms: deque[float] = field(default_factory=lambda: deque(maxlen=SAMPLES_MAX))  # round-trip times
    cached_report: tuple[int, RegionReport] | None = None  # (store revision, our report for this peer)


class RegionController:
    """Exchanges reports with peers. `fillers` add data that is not in the store to this region's report."""

    def __init__(self, voter: VoterContext, links: Links) -> None:
        self.links = links
        self.fillers: list[Callable[[RegionReport], None]] = []
        self._voter = voter
        self._peers: dict[str, _Peer] = {}
        self._seal = partial(seal_tickets, voter.identity)

    def heard_s(self, region_id: str) -> float | None:
        """Returns when the region last answered this leader, by trio's clock."""
        return peer.heard_s if (peer := self._peers.get(region_id)) is not None else None

    def loop(self) -> Loop:
        return Loop("regions", 600, self._keep_exchanging, wakes=changes_to("regions"))

    async def answer(self, account_id: str, request: ExchangeReportsRequest) -> ExchangeReportsReply:
        """Handles a peer's call, pairing with it first if it is new. Raises Refused."""
        voter = self._voter
        region = voter.store.table(Region).unique("account", account_id)
        if region is None:
            region = await self._pair(account_id, request)
        peer = self._peers.setdefault(region.meta.id, _Peer())
        is_new_report = request.HasField("report") and request.report_sha256 != region.report_sha256
        is_due = trio.current_time() >= peer.report_taken_s + REPORT_INTERVAL_S_MIN
        if is_new_report and is_due and region.state != Region.STATE_REFUSING:
            peer.report_taken_s = trio.current_time()
            region = await self._update(region, lambda stored_region, _now: pairing.with_report(stored_region, request))
        report, digest = self._report(region, peer)
        return ExchangeReportsReply(
            report=report if digest != request.known_sha256 else None,
            report_sha256=digest,
            known_sha256=region.report_sha256,
        )

    async def _pair(self, account_id: str, request: ExchangeReportsRequest) -> Region:
        key_pem = key_for(self._voter.identity, request.offered)

        def plan(draft: Draft) -> None:
            account = draft.store.get(Account, account_id)
            if account is None or draft.store.table(Region).unique("account", account_id) is not None:
                return
            try:
                pairing.plan_pair(draft, account, request, key_pem, self._seal)
            except Refused as refusal:
                raise Refused(refusal.message, Kind.NOT_POSSIBLE, NOT_PAIRED) from None

        await self._voter.leading().writer.commit(plan, f"account/{account_id}")
        if (region := self._voter.store.table(Region).unique("account", account_id)) is None:
            raise Refused("the invitation was withdrawn", Kind.NOT_POSSIBLE, NOT_PAIRED)
        logger.info("paired with region %s", region.meta.name)
        return region

    def _report(self, region: Region, peer: _Peer) -> tuple[RegionReport, bytes]:
        store = self._voter.store
        if peer.cached_report is None or peer.cached_report[0] != store.revision:
            peer.cached_report = store.revision, own_report(store, region.meta.name)
        report = deepcopy(peer.cached_report[1])
        for fill in self.fillers:
            fill(report)
        return report, digest_of(report)

    async def _keep_exchanging(self) -> None:
        """Exchanges reports with each peer, until there is none."""
        store = self._voter.store
        wakes = changes_to("regions", "accounts")

        async def remove_revoked() -> None:
            if pairing.revoked_regions(store):
                await self._voter.leading().writer.commit(self._plan_removals)

        try:
            await for_each(
                store,
                Region,
                lambda region: self._exchange_forever(region.meta.id),
                wakes=wakes,
                on_change=remove_revoked,
            )
        finally:
            self._peers.clear()

    def _plan_removals(self, draft: Draft) -> None:
        key = revocation_key(draft.store, self._voter.identity)
        for region in pairing.revoked_regions(draft.store):
            pairing.plan_remove(draft, region, key)

    async def _exchange_forever(self, region_id: str) -> None:
        store = self._voter.store
        peer = self._peers.setdefault(region_id, _Peer())
        try:
            while (region := store.get(Region, region_id)) is not None:
                with contextlib.suppress(Refused):  # this cluster refused the write; the next round retries
                    region = await self._round(region, peer)
                await ticker.sleep(REFUSED_EVERY_S if region.state == Region.STATE_REFUSING else EVERY_S)
        finally:
            self._peers.pop(region_id, None)

    async def _round(self, region: Region, peer: _Peer) -> Region:
        started_s = trio.current_time()
        tickets = tickets_of(self._voter.identity, region)
        try:
            reply = await self._ask(region, tickets, peer)
            after_answer(region, reply, peer.samples_ms, 0)  # raises for an invalid report, which counts as no answer
        except Refused as failure:
            peer.failing_since_s = started_s if peer.failing_since_s is None else peer.failing_since_s
            return await self._record_failure(region, peer, failure, trio.current_time() - peer.failing_since_s)
        peer.heard_s = trio.current_time()
        peer.failing_since_s = None
        peer.peer_known_sha256 = reply.known_sha256

        def record_answer(stored_region: Region, now_unix_ms: int) -> Region:
            after = after_answer(stored_region, reply, peer.samples_ms, now_unix_ms)
            if tickets.HasField("offered"):
                self._seal(after, RegionTickets(ticket=tickets.ticket, key_pem=tickets.key_pem))
            return after

        return await self._update(region, record_answer)

    async def _record_failure(self, region: Region, peer: _Peer, failure: Refused, failing_s: float) -> Region:
        after = after_failure(region, failure, failing_s, 0)
        is_recent = trio.current_time() < peer.problem_written_s + PROBLEM_INTERVAL_S_MIN
        if after == region or (after.state == region.state and is_recent):
            return region
        peer.problem_written_s = trio.current_time()
        return await self._update(
            region, lambda stored_region, now: after_failure(stored_region, failure, failing_s, now)
        )

    async def _ask(self, region: Region, tickets: RegionTickets, peer: _Peer) -> ExchangeReportsReply:
        if (link := self.links.current(region)) is not None:
            with contextlib.suppress(Refused):
                return await self._call(link, region, tickets, peer)
        return await self._call(await self.links.checked(region, tickets), region, tickets, peer)

    async def _call(self, link: Link, region: Region, tickets: RegionTickets, peer: _Peer) -> ExchangeReportsReply:
        report, digest = self._report(region, peer)
        request = ExchangeReportsRequest(
            report=report if digest != peer.peer_known_sha256 else None,
            report_sha256=digest,
            known_sha256=region.report_sha256,
        )
        if tickets.HasField("offered"):
            request.offered.CopyFrom(tickets.offered)
            request.callee_name = region.meta.name
        started_s = trio.current_time()
        try:
            with link.in_use():
                pending_call = ControlStub(link.channel).ExchangeReports(request, timeout=CALL_S_MAX)
                reply: ExchangeReportsReply = await call(pending_call)
        except grpc.aio.AioRpcError as error:
            failure = failure_of(error)
            # Keep the link after INVALID_ARGUMENT, since every other voter would return the same error.
            if error.code() is not grpc.StatusCode.INVALID_ARGUMENT:
                self.links.give_up(link)
            raise Refused(failure.message, Kind.DENIED) if failure.code == NOT_PAIRED else failure from error
        except ConnectionAbortedError as error:
            raise Refused("the connection was closed", Kind.UNAVAILABLE) from error
        link.answered_s = trio.current_time()
        peer.samples_ms.append((link.answered_s - started_s) * 1000)
        return reply

    async def _update(self, region: Region, change: Callable[[Region, int], Region]) -> Region:
        """Commits the change, unless it is a no-op, and returns the stored region."""
        store = self._voter.store
        region_id = region.meta.id

        def plan(draft: Draft) -> None:
            before = draft.store.get(Region, region_id)
            if before is None or (after := change(before, draft.now_unix_ms)) == before:
                return
            draft.update(after)

        if preview(plan, store, clock.unix_ms()):
            await self._voter.leading().writer.commit(plan)
        stored = store.get(Region, region_id) or region
        if stored.state != region.state:
            state_name = Region.State.Name(stored.state).removeprefix("STATE_").lower()
            logger.info("region %s is %s%s", stored.meta.name, state_name, f": {stored.problem}" * bool(stored.problem))
        return stored
