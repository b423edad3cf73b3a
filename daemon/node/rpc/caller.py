"""Identifies the caller of a gRPC method from the connection, never from a message."""

from __future__ import annotations

import logging
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any
from urllib.parse import unquote

import grpc.aio
from cryptography import x509

from daemon.node.errors import Kind, Refused
from daemon.node.identity.certificates import PeerIdentity, PeerKind, certificate_der, parse_peer
from daemon.node.rpc.trust import OpenCalls

logger = logging.getLogger(__name__)

CERTIFICATES_CACHED_MAX = 256
CALLER_KEY = "fairway-caller"  # metadata of a call that a voter forwards to the leader
ORIGIN_KEY = "fairway-origin"  # metadata of such a call: where it came from
BEHALF_KEY = "fairway-on-behalf"  # metadata of a call that another region forwards


@dataclass(frozen=True)
class Caller:
    """Identifies a peer with a certificate of the cluster, or root on this host if `peer` is None."""

    peer: PeerIdentity | None
    tenant: str = ""  # as requested in the call's metadata
    origin: str = field(default="", compare=False)  # its address; for a Unix socket, empty or the name of its host
    certificate: x509.Certificate | None = field(default=None, compare=False)  # None if a voter forwarded the call
    # The running calls of all callers whose certificates have the same CA.
    open_calls: OpenCalls | None = field(default=None, compare=False)
    region: str = ""  # as requested in the call's metadata

    @property
    def local(self) -> bool:
        """Returns whether the call came through the host's Unix socket, which only root can open."""
        return self.peer is None

    @property
    def has_account(self) -> bool:
        """Returns whether the caller's rights are in the store, unlike those of root and operators (admins)."""
        return self.peer is not None and self.peer.kind is PeerKind.ACCOUNT

    @property
    def actor(self) -> str:
        """Returns the value for Transaction.actor: "operator/anna", "node/ID" or "local/root"."""
        return self.peer.actor if self.peer is not None else "local/root"


LOCAL_ROOT = Caller(None)


def caller_of(context: grpc.aio.ServicerContext[Any, Any], cluster_id: str | None) -> Caller:
    """Returns the caller of a method. Without a `cluster_id`, only local calls are accepted.

    Raises Refused (DENIED) if the certificate is missing, is another cluster's, or has no identity.
    """
    if context.peer().startswith("unix:"):
        return LOCAL_ROOT
    authentication = context.auth_context()
    chain = list(authentication.get("x509_pem_cert", ()))
    if cluster_id is None or not chain:
        raise Refused(
            "the call came without a certificate of this cluster; use a context of `fairway context ls`, "
            "or call from the host itself",
            Kind.DENIED,
        )
    try:
        return _holder_of(chain[0], cluster_id)
    except ValueError as error:
        logger.warning("refused a call from %s: %s", context.peer(), error)
        raise Refused(f"the call was refused: {error}", Kind.DENIED) from error


@lru_cache(CERTIFICATES_CACHED_MAX)
def _holder_of(pem: bytes, cluster_id: str) -> Caller:
    certificate = x509.load_pem_x509_certificate(pem)
    return Caller(parse_peer(certificate_der(certificate), cluster_id), certificate=certificate)


def forwarded_actor(context: grpc.aio.ServicerContext[Any, Any]) -> str:
    """Returns the original caller of a call that a voter forwarded, or "" for a direct call."""
    return metadata_of(context, CALLER_KEY)


def metadata_of(context: grpc.aio.ServicerContext[Any, Any], name: str) -> str:
    return next((str(value) for key, value in context.invocation_metadata() or () if key == name), "")


def origin_of(context: grpc.aio.ServicerContext[Any, Any]) -> str:
    """Returns the peer's IP address, or "" for a Unix socket."""
    scheme, _, address = unquote(context.peer()).partition(":")
    return "" if scheme == "unix" else address.rpartition(":")[0].strip("[]")


def require_node(caller: Caller) -> str:
    """Returns the calling node's id. Raises Refused (DENIED) if the caller is not a node."""
    if caller.peer is None or caller.peer.kind is not PeerKind.NODE:
        raise Refused(f"{caller.actor} is no host; this call is for the cluster's hosts", Kind.DENIED)
    return caller.peer.name
