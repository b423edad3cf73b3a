"""Handles join requests on the leader: checks, plans and commits, then answers."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import TYPE_CHECKING

from daemon.leader.node_certificates import sign_renewal
from daemon.network.sites.roster import stored_roster
from daemon.node.errors import Kind, Refused
from daemon.node.identity import tokens
from daemon.node.identity.authority import cluster_of, open_authority
from daemon.node.identity.certificates import load_certificate, validity_unix_ms
from daemon.node.identity.identity import Identity
from daemon.node.identity.key_wrapping import cluster_key_for
from daemon.node.identity.keys import PublicKey, node_id_of, requested_key
from daemon.node.identity.own_renewal import backdated
from daemon.node.identity.renewal_plan import has_api_name
from daemon.node.rpc.errors import removed_refusal
from daemon.operations.join.plan import plan_join
from daemon.state.allocator import LeasePool
from daemon.state.draft import Draft
from proto import host_pb2
from proto import objects_pb2 as objects
from proto.process import clock
from raft.store import Store

if TYPE_CHECKING:
    from daemon.leader.writer import Writer

logger = logging.getLogger(__name__)


def is_authenticated(store: Store, request: host_pb2.JoinRequest) -> bool:
    """Returns whether the request has a valid token, or is signed by the key of a node."""
    if not request.token_id:
        try:
            return node_id_of(requested_key(request.certificate_request_pem)) in store.table(objects.Node)
        except ValueError:
            return False
    return tokens.check(store.get(objects.JoinToken, request.token_id), request.token_secret, clock.unix_ms()) is None


def _require_member(store: Store, node_id: str) -> objects.Node:
    if (node := store.get(objects.Node, node_id)) is None:
        raise Refused(
            "the join token is missing, and this host is not in the cluster", Kind.DENIED, removed_refusal().code
        )
    return node


class Registration:
    """Registers hosts for the JoinServer. `writer` returns the leader's Writer or raises Refused."""

    def __init__(self, identity: Identity, writer: Callable[[], Writer], tunnel_mac: Callable[[str], str]) -> None:
        self._identity = identity
        self._writer = writer
        self._tunnel_mac = tunnel_mac

    async def register(self, request: host_pb2.JoinRequest, peer_address: str) -> host_pb2.JoinReply:
        """Adds the host, and returns the reply only after the commit. Raises Refused.

        A host without a token must already be a node of the cluster. Its certificate has expired or is from a replaced
        CA, and it gets a new one. With `roster_only`, it gets only the list of hosts through which it can reach the
        leader.
        """
        try:
            key = requested_key(request.certificate_request_pem)
        except ValueError as error:
            raise Refused(f"the host's certificate request was refused: {error}") from error
        if request.roster_only and not request.token_id:
            store = self._writer().store
            return host_pb2.JoinReply(roster=stored_roster(store, _require_member(store, node_id_of(key))))

        def plan(draft: Draft) -> host_pb2.JoinReply:
            if not request.token_id:
                return self._renew(draft, request, node_id_of(key))
            return self._plan(draft, request, key, peer_address)

        reply = await self._writer().commit(plan, "join")
        if not request.token_id:
            logger.info(
                "%s (%s) has a new certificate; its old one was no longer valid", request.name[:64], peer_address
            )
            return reply
        logger.info("%s joined as %s (%s)", peer_address, request.name, reply.node_id)
        return reply

    def renew_without_leader(self, store: Store, request: host_pb2.JoinRequest) -> host_pb2.JoinReply | None:
        """Renews a certificate without a leader, as the caller may be needed for a quorum. Returns None if refused."""
        if request.token_id or request.roster_only:
            return None
        try:
            node_id = node_id_of(requested_key(request.certificate_request_pem))
            return self._renew(Draft(store, backdated(clock.unix_ms()), str), request, node_id)
        except (Refused, ValueError):
            return None

    def _renew(self, draft: Draft, request: host_pb2.JoinRequest, node_id: str) -> host_pb2.JoinReply:
        """Signs a new certificate. It is useless without the node's key, which signed the request."""
        _require_member(draft.store, node_id)
        pem = request.certificate_request_pem
        renewal_reply = sign_renewal(draft, self._identity.cluster_key, node_id, pem)
        return host_pb2.JoinReply(node_id=node_id, certificate_pem=renewal_reply.certificate_pem)

    def _plan(
        self, draft: Draft, request: host_pb2.JoinRequest, key: PublicKey, source_address: str
    ) -> host_pb2.JoinReply:
        store = draft.store
        cluster_key = cluster_key_for(store, self._identity)
        cluster = cluster_of(store)

        def sign(public_key: PublicKey) -> tuple[bytes, int]:
            # The CA's key is decrypted only here, so that a request with a wrong token never gets this far.
            authority = open_authority(cluster, cluster_key)
            node_and_token = (
                store.get(objects.Node, node_id_of(public_key)),
                store.get(objects.JoinToken, request.token_id),
            )
            api_name = any(has_api_name(cluster, stored.role) for stored in node_and_token if stored is not None)
            pem = authority.sign_node(public_key, cluster.meta.id, draft.now_unix_ms, api_name)
            return pem, validity_unix_ms(load_certificate(pem))[1]

        return plan_join(draft, request, key, LeasePool(store), self._tunnel_mac, sign, cluster_key, source_address)
