"""Manages this region's credentials for a peer region, which are encrypted with the cluster key.

A ticket is the content of an invitation token: the id and secret of an account in the peer.
"""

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

    The peer binds an invitation to the first key that is used with it, so the key is derived rather than random. The
    token can then be used again after a lost reply or a refused region name, although no key was stored.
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
