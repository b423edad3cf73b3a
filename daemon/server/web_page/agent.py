"""Keeps the process of Fairway's web UI ("the web page") running on a voter while the page is enabled.

A `WebPageOrder` is the configuration that is sent to the process.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncGenerator, AsyncIterable, Awaitable, Callable
from contextlib import aclosing
from functools import partial
from typing import NamedTuple

import trio

from daemon.access.accounts import voters_of
from daemon.access.oidc.links import link_of
from daemon.agent.reports import Reports
from daemon.leader.context import VoterContext
from daemon.network.ingress.certificates.issuing import workload_identity
from daemon.node.identity.authority import cluster_of, open_authority
from net.model import WEB_PAGE_PORT
from net.proxy.model import spiffe_id
from net.proxy.web_page import page_frontends
from proto import objects_pb2 as objects
from proto.oidc_pb2 import OidcProvider
from proto.process import clock
from proto.process.backoff import Backoff
from proto.rules.paths import address_from, is_stretched
from proto.web_page_pb2 import WebPageOrder
from spec.http.service import WEB_PAGE_CONDITION

logger = logging.getLogger(__name__)

POLL_INTERVAL_S_MIN = 2.0
POLL_INTERVAL_S_MAX = 60.0
IDENTITY_RENEWED_AFTER_MS = 3_600_000
BACK_OFF_S_MIN = 0.5
BACK_OFF_S_MAX = 30.0
STEADY_S = 10.0  # a process that has run for this long counts as working


class _Binding(NamedTuple):
    """Holds the settings that cannot change without restarting the process."""

    host: str
    address: str


class WebPageAgent:
    def __init__(
        self,
        voter: VoterContext,
        reports: Reports,
        user_id: int,
        serve: Callable[[AsyncIterable[WebPageOrder]], Awaitable[int]],
    ) -> None:
        self._voter = voter
        self._reports = reports
        self._user_id = user_id
        self._serve = serve
        self._problem = ""

    async def run(self) -> None:
        """Starts, restarts and stops the process as the settings change, until cancelled."""
        while True:
            binding = self._binding()
            async with trio.open_nursery() as nursery:
                if binding is not None:
                    nursery.start_soon(self._supervise, binding)
                while self._binding() == binding:
                    await self._voter.store.changed(self._voter.store.revision)
                nursery.cancel_scope.cancel()
            self._report("")

    def _binding(self) -> _Binding | None:
        store = self._voter.store
        host = next((cluster.web_page.host for cluster in store.table(objects.Cluster)), "")
        node = store.get(objects.Node, self._voter.identity.node_id)
        address = node.network.tunnel_address if node is not None else ""
        return _Binding(host, address) if host and address else None

    async def _supervise(self, binding: _Binding) -> None:
        backoff = Backoff(BACK_OFF_S_MIN, BACK_OFF_S_MAX)

        async def note_steady() -> None:
            await trio.sleep(STEADY_S)
            backoff.reset()
            self._report("")

        while True:
            async with trio.open_nursery() as nursery, aclosing(self._configurations(binding)) as configurations:
                nursery.start_soon(note_steady)
                try:
                    problem = (
                        f"its process ended with status {await self._serve(configurations)}; fairwayd's log says why"
                    )
                except OSError as error:
                    problem = f"its process cannot be started: {error}"
                nursery.cancel_scope.cancel()
            self._report(problem)
            await trio.sleep(backoff.next())

    async def _configurations(self, binding: _Binding) -> AsyncGenerator[WebPageOrder, None]:
        store = self._voter.store
        last_configuration = None
        signer_pem = b""
        signed_unix_ms = 0
        identity_pem = b""
        while self._binding() == binding:
            revision = store.revision
            cluster = cluster_of(store)
            identity = self._voter.identity
            is_old = abs(clock.unix_ms() - signed_unix_ms) > IDENTITY_RENEWED_AFTER_MS
            if is_old or signer_pem != cluster.ca_certificate_pem:
                signer_pem = cluster.ca_certificate_pem
                signed_unix_ms = clock.unix_ms()
                name = spiffe_id(identity.cluster_id, page_frontends(cluster)[0])
                identity_pem = workload_identity(open_authority(cluster, identity.cluster_key), name, signed_unix_ms)
            local_node = store.get(objects.Node, identity.node_id) or objects.Node()
            providers = sorted(store.table(OidcProvider), key=lambda provider: provider.meta.name)
            configuration = WebPageOrder(
                host=binding.host,
                address=binding.address,
                port=WEB_PAGE_PORT,
                user_id=self._user_id,
                identity_pem=identity_pem,
                voters=sorted(
                    voters_of(store, partial(address_from, local_node, stretched=is_stretched(cluster))),
                    key=lambda voter: voter.host != local_node.address,
                ),
                logins=[
                    link_of(store, identity, provider)
                    for provider in providers
                    if provider.kind == OidcProvider.KIND_LOGIN
                ],
                cluster_name=cluster.meta.name,
            )
            if configuration != last_configuration:
                yield (last_configuration := configuration)
            await trio.sleep(POLL_INTERVAL_S_MIN)
            with trio.move_on_after(POLL_INTERVAL_S_MAX):
                await store.changed(revision)

    def _report(self, problem: str) -> None:
        if problem != self._problem:
            self._problem = problem
            if problem:
                logger.warning("the web page: %s", problem)
            conditions = [objects.NodeCondition(kind=WEB_PAGE_CONDITION, message=problem)] if problem else []
            self._reports.conditions(WEB_PAGE_CONDITION, conditions)
