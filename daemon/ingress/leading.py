"""The leader's part: issues and renews the certificates of routes, and removes faults that are over."""

from __future__ import annotations

import importlib
import logging
from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar

import trio

from daemon.context import VoterContext
from daemon.errors import Kind, Refused
from daemon.identity.authority import cluster_of
from daemon.identity.field_sealing import opened_field, seal_fields
from daemon.identity.keys import new_private_key, private_key_pem
from daemon.ingress import certificates_plan as plan
from daemon.ingress.issuing import server_certificate
from daemon.ingress.order_shares import OrderShares
from daemon.ingress.route_ca import open_route_ca
from daemon.leader.loops import Loop, changes_to
from daemon.state.route_ca import route_ca_id
from daemon.state.tenants import isolated_tenants
from proto.http_pb2 import Certificate, ChallengeKind, Fault, Issuer
from proto.process import clock
from raft.store import Store
from raft.transaction import TransactionBuilder
from spec.http.routes import CLUSTER_ISSUER

logger = logging.getLogger(__name__)

ORDERS_AT_ONCE_MAX = 8
PUBLISH_S_MAX = 15.0  # for all hosts to answer a challenge; one that does not may not be asked at all
ADVICE_MS_MIN, ADVICE_MS_MAX = 60_000, 6 * 3_600_000
Stored = TypeVar("Stored", Certificate, Issuer)


class IngressKeeper:
    def __init__(self, context: VoterContext) -> None:
        self._context = context
        self._shares = OrderShares()
        self._advice_unix_ms: dict[str, int] = {}  # certificate's id -> when its issuer is asked about it

    def loops(self) -> list[Loop]:
        ordering = changes_to("certificates", "issuers", "clusters", "route_authorities")
        return [
            Loop(
                "wanted certificates",
                60,
                self._list,
                wakes=changes_to("services", "certificates", "clusters"),
                share_max=0.05,
            ),
            Loop("cluster certificates", 60, partial(self._renew, own=True), wakes=ordering),
            Loop("ACME certificates", 10, partial(self._renew, own=False), wakes=ordering),
            Loop("faults", 60, self._end_faults, wakes=changes_to("faults")),
        ]

    async def _list(self) -> None:
        await self._context.leading().writer.commit(lambda *given: (plan.plan_certificates(*given), None), "leader")

    async def _end_faults(self) -> float | None:
        await self._context.leading().writer.carry_out(plan.plan_ended_faults)
        return 1.0 if len(self._context.store.table(Fault)) else None

    async def _renew(self, own: bool) -> float | None:
        """Orders come before questions."""
        store, now = self._context.store, clock.unix_ms()
        due, questions = [], []
        ca_id = route_ca_id(store)
        for each in store.table(Certificate):
            if each.issuer and (each.issuer == CLUSTER_ISSUER) == own:
                issuer = store.table(Issuer).unique("name", each.issuer)
                if plan.is_due(each, issuer, now, cluster_of(store).route_key_epoch, ca_id):
                    due.append(each)
                elif not own and not each.failures and now >= self._advice_unix_ms.get(each.meta.id, 0):
                    questions.append(partial(self._ask, each, issuer))
        orders = [
            partial(self._order, each, store.table(Issuer).unique("name", each.issuer))
            for each in self._shares.take(due, isolated_tenants(store), now, ORDERS_AT_ONCE_MAX)
        ]
        self._advice_unix_ms = {key: when for key, when in self._advice_unix_ms.items() if when > now}
        async with trio.open_nursery() as nursery:
            for job in (orders + questions)[:ORDERS_AT_ONCE_MAX]:
                nursery.start_soon(job)
        return 0 if orders or questions else None

    async def _order(self, certificate: Certificate, issuer: Issuer | None) -> None:
        identity, host = self._context.identity, certificate.meta.name
        key_epoch = cluster_of(self._context.store).route_key_epoch
        ca_id = route_ca_id(self._context.store) if certificate.issuer == CLUSTER_ISSUER else ""

        def issued(latest: Certificate) -> None:
            plan.note_issued(latest, chain, plan.origin(certificate, issuer), clock.unix_ms())
            latest.sealed_key, latest.key_epoch, latest.route_ca_id = key, key_epoch, ca_id
            seal_fields(identity, latest)

        def publish(kind: ChallengeKind.ValueType, proof: str) -> None:
            trio.from_thread.run(self._publish, certificate, kind, proof)

        try:
            if certificate.issuer == CLUSTER_ISSUER:
                authority = open_route_ca(self._context.store, identity, host)
                chain, key = server_certificate(authority, host, clock.unix_ms())
            else:
                account = await self._account_key(_present(issuer, certificate.issuer))
                chain, key = await _with_acme(lambda acme: acme.order(issuer, account, host, publish))
            await self._change(certificate, issued)
            logger.info("%s has issued a certificate for %s", certificate.issuer, host)
        except Exception as error:  # of any kind: an order that is repeated at once gets the account banned
            problem = error.message if isinstance(error, Refused) else f"unexpected {type(error).__name__}"
            logger.warning("no certificate for %s: %s", host, problem, exc_info=not isinstance(error, Refused))
            await self._change(certificate, lambda latest: plan.note_failure(latest, problem, clock.unix_ms()))

    async def _ask(self, certificate: Certificate, issuer: Issuer | None) -> None:
        renew, again, problem = None, clock.unix_ms() + plan.RETRY_MS_MAX, ""
        self._advice_unix_ms[certificate.meta.id] = again
        try:
            asked = _present(issuer, certificate.issuer)
            renew, again = await _with_acme(lambda acme: acme.advice(asked, certificate.chain_pem))
        except Refused as refused:
            problem = refused.message
        now, half = clock.unix_ms(), plan.moment_of(certificate, 0.5)
        again = min(again, now + ADVICE_MS_MAX, half if half > now else again)
        self._advice_unix_ms[certificate.meta.id] = max(again, now + ADVICE_MS_MIN)
        await self._change(certificate, lambda latest: plan.note_advice(latest, renew, problem, now))

    async def _account_key(self, issuer: Issuer) -> bytes:
        def give_key(latest: Issuer) -> None:
            if not latest.sealed_account_key:
                latest.sealed_account_key = private_key_pem(new_private_key())
                seal_fields(self._context.identity, latest)

        await self._change(issuer, give_key)
        stored = _present(self._context.store.get(Issuer, issuer.meta.id), issuer.meta.name)
        return opened_field(self._context.identity, stored, "sealed_account_key")

    async def _publish(self, certificate: Certificate, kind: ChallengeKind.ValueType, proof: str) -> None:
        def challenged(latest: Certificate) -> None:
            latest.challenge, latest.key_authorization = kind, proof

        revision = await self._change(certificate, challenged)
        with trio.move_on_after(PUBLISH_S_MAX):
            while self._context.leading().sessions.cluster_network_revision() < revision:  # noqa: ASYNC110
                await trio.sleep(0.1)

    async def _change(self, stored: Stored, change: Callable[[Stored], None]) -> int:
        """Of its newest version, if it is still there. Returns the revision."""

        def changed(store: Store, *_: object) -> tuple[TransactionBuilder, None]:
            builder, before, after = TransactionBuilder(), store.get(type(stored), stored.meta.id), type(stored)()
            if before is not None:
                after.CopyFrom(before)
                change(after)
                if after != before:
                    builder.update(after)
            return builder, None

        return (await self._context.leading().writer.commit(changed, "leader"))[1]


def _present(issuer: Issuer | None, name: str) -> Issuer:
    if issuer is None:
        raise Refused(f"issuer {name} was removed", Kind.NOT_FOUND)
    return issuer


async def _with_acme(work: Callable[[Any], Any]) -> Any:
    """In a thread, also the import, which takes long."""
    return await trio.to_thread.run_sync(
        lambda: work(importlib.import_module(".acme_client", __package__)), abandon_on_cancel=True
    )
