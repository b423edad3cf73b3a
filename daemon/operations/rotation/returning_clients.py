"""Lets a user or operator trade a certificate from an earlier CA for a current one.

The exchange happens at the join port, where new hosts and clients present their tokens, since the API refuses the old
certificate.
"""

from __future__ import annotations

from cryptography import x509

from daemon.access.client_renewal import account_of, knows_key, renewed_end_unix_ms
from daemon.access.exchange import requested_key
from daemon.access.revocation_cache import RevocationCache
from daemon.access.rights import rights_of
from daemon.leader.context import VoterContext
from daemon.node.errors import Kind, Refused
from daemon.node.identity import certificates
from daemon.node.identity.authority import cluster_of, open_for_clients
from proto import objects_pb2 as objects
from proto.accounts_api_pb2 import Credential, ExchangeReply, ExchangeRequest, GetCallerReply
from proto.formats.authorities import bundle_of, issuer_among
from proto.process import clock
from proto.rules.metadata import CA_REPLACED

# Twice the size of Fairway's certificates. The limit bounds memory use: anyone can send a certificate, and
# `issuer_among` caches thousands.
CERTIFICATE_BYTES_MAX = 2 << 10


async def trade_certificate(
    voter: VoterContext, revocations: RevocationCache, request: ExchangeRequest, _address: str
) -> ExchangeReply:
    """Issues the new certificate, on the leader. Raises Refused.

    The old certificate may be forged with the old CA's key, so the client's key must be one that the account lists.
    """
    key = requested_key(request)
    store = await voter.current_store()
    now_unix_ms = clock.unix_ms()
    cluster = cluster_of(store)
    peer = _identity_in_old_certificate(cluster, request.old_certificate_pem, key, now_unix_ms)
    account = account_of(store, peer)
    end_unix_ms = renewed_end_unix_ms(account, now_unix_ms)
    if account is None or end_unix_ms is None or not knows_key(account, key):
        raise Refused(
            "the cluster's CA was replaced, and this context's key was not carried over", Kind.DENIED, CA_REPLACED
        )
    rights = rights_of(store, peer, now_unix_ms)
    revocations.check(peer)
    authority = open_for_clients(cluster, voter.identity)
    pem = authority.sign_client(key, cluster.meta.id, peer, now_unix_ms, end_unix_ms)
    caller = GetCallerReply(actor=rights.actor)
    return ExchangeReply(
        credential=Credential(certificate_pem=pem, ca_certificate_pem=bundle_of(cluster), caller=caller)
    )


def _identity_in_old_certificate(
    cluster: objects.Cluster, pem: bytes, key: object, now_unix_ms: int
) -> certificates.PeerIdentity:
    """Returns the identity in a certificate from an earlier CA. Raises Refused if it is invalid or has expired."""
    earlier_cas = [x509.load_pem_x509_certificate(authority.certificate_pem) for authority in cluster.authorities[:-1]]
    try:
        if len(pem) > CERTIFICATE_BYTES_MAX:
            raise ValueError(f"it is larger than {CERTIFICATE_BYTES_MAX} bytes")
        certificate = certificates.load_certificate(pem)
        if (issuer := issuer_among(certificate, earlier_cas)) is None or certificate.public_key() != key:
            raise ValueError("it is not from an earlier CA of this cluster, or for another key")
        certificates.check_issued_by(certificate, issuer, now_unix_ms)
        return certificates.parse_peer(certificates.certificate_der(certificate), cluster.meta.id)
    except ValueError as error:
        raise Refused(f"the old certificate cannot be traded: {error}") from error
