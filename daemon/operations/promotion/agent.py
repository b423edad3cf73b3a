"""Notices that this worker was promoted, and fetches what it needs to run as a voter.

The view is the host's copy of its part of the cluster's state. It is `complete` once a leader has sent it. The cluster
key encrypts the secrets in the store, and only voters have it.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

import grpc
import trio

from daemon.agent.reports import Reports
from daemon.agent.session.leader_search import Leader
from daemon.node.errors import Kind, Refused
from daemon.node.host.system import System
from daemon.node.host.view import HostView
from daemon.node.identity.certificates import serves_api
from daemon.node.identity.renewal import Renewal
from daemon.node.known_peers import has_voter_role
from daemon.node.rpc.errors import refusal
from daemon.node.rpc.peers import Peers
from daemon.operations.promotion.plan import CONDITION
from net.errors import KernelError
from proto.objects_pb2 import NodeCondition
from proto.process.backoff import Backoff
from proto.process.grpc_trio import call
from proto.process.signals import Signal
from proto.promotion_pb2 import ReadClusterKeyReply, ReadClusterKeyRequest

logger = logging.getLogger(__name__)

CALL_S_MAX = 5.0
RETRY_S_MIN = 0.5
RETRY_S_MAX = 10.0
DEMOTED = (
    "is a worker in the restored state, but was promoted later and still has the cluster key; run "
    "`fairway host promote` for it again"
)


class PromotionAgent:
    def __init__(
        self,
        view: HostView,
        renewal: Renewal,
        peers: Peers,
        leader: Callable[[], Leader | None],
        system: System,
        reports: Reports,
    ) -> None:
        self._view = view
        self._renewal = renewal
        self._peers = peers
        self._leader = leader
        self._identity = renewal.identity
        self._system = system
        self._reports = reports
        self._changed = Signal()
        self._condition = ""

    def changed(self) -> None:
        """Signals that the view has changed."""
        if self._is_promoted():
            self._changed.set()
        if self._identity.membership.voter and self._view.complete:
            is_demoted = self._view.node(self._identity.node_id) is not None and not self._is_promoted()
            self._set_condition(DEMOTED if is_demoted else "")

    async def wait_prepared(self) -> bytes:
        """Returns the cluster key once this host is promoted, has a voter's certificate, and has saved that key."""
        backoff = Backoff(RETRY_S_MIN, RETRY_S_MAX)
        while True:
            while not self._is_promoted():
                self.report("")
                await self._changed.next.wait()
            try:
                return await self._prepare()
            except Refused as refused:
                self.report(refused.message)
            await trio.sleep(backoff.next())

    def report(self, problem: str) -> None:
        """Reports to the cluster why this host does not run as a voter yet. An empty string clears the report."""
        self._set_condition(problem and f"cannot become a voter yet: {problem}")

    def _set_condition(self, message: str) -> None:
        if message == self._condition:
            return
        self._condition = message
        self._reports.conditions(CONDITION, [NodeCondition(kind=CONDITION, message=message)] if message else [])
        if message:
            logger.warning("this host %s", message)

    def _is_promoted(self) -> bool:
        """Returns whether a leader has given this host the role voter. A view read from disk may be outdated."""
        node = self._view.node(self._identity.node_id)
        return self._view.complete and node is not None and has_voter_role(node)

    async def _prepare(self) -> bytes:
        await self._require_free_ports()
        # The new certificate has the server name that API clients verify. While renewing, the leader also records this
        # host's public key, which later key rotations need.
        if (failure := await self._renewal.renew()) is not None and not self._has_voter_certificate():
            reason = failure.details() if isinstance(failure, grpc.aio.AioRpcError) else str(failure)
            raise Refused(f"its certificate was not renewed: {reason or 'the leader does not answer'}")
        cluster_key = await self._read_cluster_key()
        try:
            await trio.to_thread.run_sync(self._identity.prepare_voter, cluster_key)
        except OSError as error:
            raise Refused(f"the cluster key cannot be saved: {error.strerror}") from error
        return cluster_key

    def _has_voter_certificate(self) -> bool:
        """Returns whether an earlier renewal has already produced a voter's certificate.

        This matters because a second renewal within the same second counts as a failure.
        """
        node = self._view.node(self._identity.node_id)
        return node is not None and bool(node.public_key) and serves_api(self._identity.certificate)

    async def _require_free_ports(self) -> None:
        try:
            taken_ports = await trio.to_thread.run_sync(self._system.own_ports_taken)
        except KernelError:  # the listeners cannot be listed; a conflict then shows when the ports are bound
            return
        if taken_ports:
            raise Refused(f"other programs have ports that fairwayd needs: {', '.join(taken_ports)}", Kind.CONFLICT)

    async def _read_cluster_key(self) -> bytes:
        if (leader := self._leader()) is None:
            raise Refused("no leader is known", Kind.UNAVAILABLE)
        stub = self._peers.host(leader.node_id, leader.address, leader.api_port)
        try:
            reply: ReadClusterKeyReply = await call(stub.ReadClusterKey(ReadClusterKeyRequest(), timeout=CALL_S_MAX))  # type: ignore[arg-type]
        except grpc.aio.AioRpcError as error:
            raise refusal(error, "the leader did not send the cluster key") from error
        return reply.cluster_key
