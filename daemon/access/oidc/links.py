"""Builds a provider's login link, which tells clients how to reach the cluster and log in. It holds no secret."""

from __future__ import annotations

from daemon.access.accounts import cluster_ticket
from daemon.access.oidc.claims import PLATFORMS
from daemon.node.identity.field_sealing import unseal_field
from daemon.node.identity.identity import Identity
from proto.accounts_api_pb2 import Ticket
from proto.formats.envelopes import public_key_of
from proto.oidc_pb2 import OidcLink, OidcProvider
from raft.store import Store


def link_of(store: Store, identity: Identity, provider: OidcProvider) -> Ticket:
    oidc_link = OidcLink(
        provider=provider.meta.name,
        kind=provider.kind,
        audience=provider.audience if provider.kind in PLATFORMS else "",
        public_key=public_key_of(unseal_field(identity, provider, "sealed_session_key")),
    )
    link = cluster_ticket(store)
    link.oidc.CopyFrom(oidc_link)
    return link
