"""Keeps a client's context working by serving the voters' addresses, the CA bundle and new certificates.

A context is the addresses and credentials with which a client reaches the cluster.
"""

from __future__ import annotations

import contextlib
import hashlib

import trio
from cryptography.exceptions import UnsupportedAlgorithm

from daemon.access.call import Call
from daemon.access.client_renewal import (
    account_of,
    is_due,
    is_unrecorded,
    knows_key,
    plan_admin,
    plan_new_key,
    renewed_end_unix_ms,
)
from daemon.node.errors import Kind, Refused
from daemon.node.identity.authority import cluster_of, is_replacing_ca, open_for_clients
from daemon.node.identity.certificates import PeerIdentity, is_operator_name, load_certificate, validity_unix_ms
from daemon.node.identity.host_port import voter_addresses
from daemon.node.identity.keys import PublicKey, requested_key, require_p256
from proto import contexts_pb2 as contexts
from proto.process import clock
from raft.store import Store
from raft.view import unfiltered

CATCH_UP_S_MAX = 1.0  # short, because every CLI command waits for GetContext
NODE_NAME_CHARACTERS_MAX = 253
SHA256_BYTES = 32


class ControlContexts:
    async def get_context(self, request: contexts.GetContextRequest, call: Call) -> contexts.GetContextReply:
        if call.leader() is None:
            return contexts.GetContextReply()
        store = unfiltered(call.store)
        peer = call.caller.peer
        now_unix_ms = clock.unix_ms()
        reply = contexts.GetContextReply(
            has_leader=True, voter_addresses=voter_addresses(store), join_port=call.config.join.port
        )
        # A voter that is behind could hand out the bundle from before a rotation.
        if request.ca_sha256 != hashlib.sha256(call.identity.ca_pem).digest() and await _catches_up(call):
            reply.ca_pem = call.identity.ca_pem
        if peer is None or not request.certificate_pem:
            return reply
        try:
            certificate = load_certificate(request.certificate_pem)
            key = require_p256(certificate.public_key())
        except (ValueError, UnsupportedAlgorithm) as error:
            raise Refused("certificate_pem is not a certificate of this cluster in PEM format") from error
        reply.certificate_expires_unix_ms = validity_unix_ms(certificate)[1]
        end_unix_ms = renewed_end_unix_ms(account_of(store, peer), now_unix_ms)
        if is_replacing_ca(cluster_of(store)):
            is_old = call.identity.issuer_of(certificate) != call.identity.ca_certificate
            reply.new_ca_due = is_old and _account_lists_key(store, peer, key)
        elif end_unix_ms is not None:
            signer = load_certificate(cluster_of(store).ca_certificate_pem)
            reply.renewal_due = is_unrecorded(store, peer, key) or is_due(certificate, signer, end_unix_ms, now_unix_ms)
        return reply

    async def renew_context(self, request: contexts.RenewContextRequest, call: Call) -> contexts.RenewContextReply:
        if (peer := call.caller.peer) is None:
            raise Refused("root has no certificate to renew; `fairway context add-admin` issues one", Kind.NOT_POSSIBLE)
        try:
            key = requested_key(request.request_pem)
        except ValueError as error:
            raise Refused(f"cannot renew the certificate: {error}") from error
        store = unfiltered(await call.current_store())
        cluster = cluster_of(store)
        now_unix_ms = clock.unix_ms()
        # While the CA is being replaced, the caller's certificate may have been forged with the old CA's key.
        if is_replacing_ca(cluster) and not _account_lists_key(store, peer, key):
            raise Refused("while the CA is being replaced, only keys on record get a certificate", Kind.NOT_POSSIBLE)
        if (end_unix_ms := renewed_end_unix_ms(account_of(store, peer), now_unix_ms)) is None:
            raise Refused(
                f"the certificate of {call.actor} is short-lived and cannot be renewed; use the token or log in again",
                Kind.NOT_POSSIBLE,
            )
        authority = open_for_clients(cluster, call.identity)
        await call.change_own_account(lambda draft: plan_new_key(draft, peer, key))
        certificate_pem = authority.sign_client(key, cluster.meta.id, peer, now_unix_ms, end_unix_ms)
        return contexts.RenewContextReply(certificate_pem=certificate_pem, ca_pem=call.identity.ca_pem)

    async def record_admin(self, request: contexts.RecordAdminRequest, call: Call) -> contexts.RecordAdminReply:
        if not is_operator_name(request.name):
            raise Refused(f"{request.name[:64]!r} is not the name of an operator")
        if len(request.issued_on) > NODE_NAME_CHARACTERS_MAX or len(request.public_key_sha256) not in (0, SHA256_BYTES):
            raise Refused("issued_on is too long, or public_key_sha256 is not a SHA-256 digest")
        await call.commit(lambda draft: plan_admin(draft, request))
        return contexts.RecordAdminReply()


def _account_lists_key(store: Store, peer: PeerIdentity, key: PublicKey) -> bool:
    return (account := account_of(store, peer)) is not None and knows_key(account, key)


async def _catches_up(call: Call) -> bool:
    with trio.move_on_after(CATCH_UP_S_MAX), contextlib.suppress(Refused):
        return await call.is_up_to_date()
    return False
