"""Manages this region's tickets and key for a peer, which are sealed under the cluster key."""

from __future__ import annotations

import hashlib
import hmac

from cryptography.hazmat.primitives.asymmetric import ec

from daemon.node.identity.field_sealing import seal_fields, unseal_field
from daemon.node.identity.file_sealing import required_key
from daemon.node.identity.identity import Identity
from daemon.node.identity.keys import private_key_pem
from daemon.node.identity.sealing import keys_in
from proto.accounts_api_pb2 import Ticket
from proto.regions_pb2 import Region, RegionTickets


def key_for(identity: Identity, ticket: Ticket) -> bytes:
    """Returns the private key for a ticket in PEM.

    An invitation is bound to the first key that it sees, so the key is derived rather than random. A token can then be
    retried after a lost reply or a refused name, although nothing was stored.
    """
    context = f"fairway/region-key/{ticket.account_id}".encode()
    seed = hmac.digest(keys_in(required_key(identity.cluster_key))[0], context, hashlib.sha512)
    curve = ec.SECP256R1()
    return private_key_pem(ec.derive_private_key(int.from_bytes(seed) % (curve.group_order - 1) + 1, curve))


def seal_tickets(identity: Identity, region: Region, tickets: RegionTickets) -> None:
    region.sealed_tickets = tickets.SerializeToString()
    seal_fields(identity, region)


def tickets_of(identity: Identity, region: Region) -> RegionTickets:
    """Decrypts the tickets stored in a region. Raises Refused."""
    return RegionTickets.FromString(unseal_field(identity, region, "sealed_tickets"))
