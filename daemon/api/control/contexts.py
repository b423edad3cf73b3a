"""What keeps a client's context working: the voters' addresses, the CA bundle and new certificates."""

from __future__ import annotations

import contextlib
import hashlib
from collections.abc import Callable

import trio

from daemon.access.call import Call
from daemon.errors import Kind, Refused
from daemon.identity.authority import cluster_of, open_authority
from daemon.identity.certificates import PeerIdentity, PeerKind, is_operator_name, load_certificate, validity_unix_ms
from daemon.identity.client_renewal_plan import DAY_MS, is_due, renewed_end_unix_ms
from daemon.identity.keys import requested_key
from daemon.identity.places import voter_addresses
from daemon.joining.initialise import FIRST_OPERATOR
from proto import contexts_pb2 as contexts
from proto import objects_pb2 as objects
from proto.accounts_pb2 import ROLE_ADMIN, Account, Grant
from proto.process import clock
from raft.cluster_level import level_of
from raft.features import ACCESS_LEVEL
from raft.store import Store
from raft.transaction import TransactionBuilder
from raft.view import whole

CATCH_UP_S_MAX = 1.0  # every command waits for GetContext
NODE_NAME_CHARACTERS_MAX = 253


class ControlContexts:
    async def get_context(self, request: contexts.GetContextRequest, call: Call) -> contexts.GetContextReply:
        if call.leader() is None:
            return contexts.GetContextReply()
        store, peer, now_unix_ms = whole(call.store), call.caller.peer, clock.unix_ms()
        reply = contexts.GetContextReply(has_leader=True, voter_addresses=voter_addresses(store))
        # A voter that is behind could hand out the bundle from before a rotation.
        if request.ca_sha256 != hashlib.sha256(_bundle(call)).digest() and await _catches_up(call):
            reply.ca_pem = _bundle(call)
        if peer is None or not request.certificate_pem:
            return reply
        try:
            certificate = load_certificate(request.certificate_pem)
        except ValueError as error:
            raise Refused("certificate_pem is not a certificate in PEM format") from error
        reply.certificate_expires_unix_ms = validity_unix_ms(certificate)[1]
        if (end_unix_ms := renewed_end_unix_ms(_account_of(store, peer), now_unix_ms)) is not None:
            signer = load_certificate(cluster_of(store).ca_certificate_pem)
            reply.renewal_due = _is_unrecorded(store, peer) or is_due(certificate, signer, end_unix_ms, now_unix_ms)
        return reply

    async def renew_context(self, request: contexts.RenewContextRequest, call: Call) -> contexts.RenewContextReply:
        if (peer := call.caller.peer) is None:
            raise Refused("root has no certificate to renew; `fairway context create` issues one", Kind.NOT_POSSIBLE)
        try:
            key = requested_key(request.request_pem)
        except ValueError as error:
            raise Refused(f"cannot renew the certificate: {error}") from error
        store = whole(await call.current_store())
        if _is_unrecorded(store, peer):
            await self.record_admin(contexts.RecordAdminRequest(name=peer.name), call)
        call.access_now()  # a revocation may have been committed during the wait
        cluster, now_unix_ms = cluster_of(store), clock.unix_ms()
        if (end_unix_ms := renewed_end_unix_ms(_account_of(store, peer), now_unix_ms)) is None:
            raise Refused(
                f"the certificate of {call.actor} is short-lived and cannot be renewed; use the token or log in again",
                Kind.NOT_POSSIBLE,
            )
        authority = open_authority(cluster, call.identity.cluster_key)
        sign = authority.sign_operator if peer.kind is PeerKind.OPERATOR else authority.sign_account
        certificate_pem = sign(key, cluster.meta.id, peer.name, now_unix_ms, (end_unix_ms - now_unix_ms) / DAY_MS)
        return contexts.RenewContextReply(certificate_pem=certificate_pem, ca_pem=_bundle(call))

    async def record_admin(self, request: contexts.RecordAdminRequest, call: Call) -> contexts.RecordAdminReply:
        if not is_operator_name(request.name):
            raise Refused(f"{request.name[:64]!r} is not the name of an operator")
        account = Account(
            meta=objects.Meta(name=request.name),
            kind=Account.KIND_OPERATOR,
            grants=[Grant(role=ROLE_ADMIN)],
            issued_on=request.issued_on[:NODE_NAME_CHARACTERS_MAX],
            issued_unix_ms=request.issued_unix_ms,
        )

        def plan(store: Store, _now_unix_ms: int, new_id: Callable[[], str]) -> tuple[TransactionBuilder, None]:
            if store.table(Account).unique("name", request.name) is not None:  # it may be revoked, and must stay so
                return TransactionBuilder(), None
            account.meta.id = new_id()
            return TransactionBuilder().create(account), None

        await call.commit(plan)
        return contexts.RecordAdminReply()


def _bundle(call: Call) -> bytes:
    """The CAs that clients must trust."""
    return call.identity.ca_pem


async def _catches_up(call: Call) -> bool:
    with trio.move_on_after(CATCH_UP_S_MAX), contextlib.suppress(Refused):
        return await call.is_up_to_date()
    return False


def _account_of(store: Store, peer: PeerIdentity) -> Account | None:
    if peer.kind is PeerKind.ACCOUNT:
        return store.get(Account, peer.name)
    account = store.table(Account).unique("name", peer.name)
    return account if account is not None and account.kind == Account.KIND_OPERATOR else None


def _is_unrecorded(store: Store, peer: PeerIdentity) -> bool:
    """An admin that nobody could see: its voter was lost too early, or an older backup was restored."""
    if peer.kind is not PeerKind.OPERATOR or peer.name == FIRST_OPERATOR or level_of(store) < ACCESS_LEVEL:
        return False
    return store.table(Account).unique("name", peer.name) is None
