"""Encrypts ("seals") and decrypts ("opens") registry passwords with the cluster key, which only voters hold."""

from __future__ import annotations

from daemon.node.errors import Kind, Refused
from daemon.node.identity.identity import Identity
from daemon.node.identity.sealing import SealBroken, seal, unseal
from proto import objects_pb2 as objects

CONTEXT = "fairway/registry"


def sealed_password(identity: Identity, registry: str, password: bytes) -> bytes:
    """Encrypts a registry's password. Raises Refused on a host without the cluster key."""
    return seal(_key(identity), password, _context(identity.cluster_id, registry))


def opened_password(identity: Identity, registry: objects.Registry) -> str:
    """Decrypts a registry's password. Raises Refused on a host without the cluster key, or with a wrong one."""
    name = registry.meta.name
    try:
        plaintext = unseal(_key(identity), registry.sealed_password, registry_context(identity.cluster_id, registry))
    except SealBroken as error:
        raise Refused(f"the password for registry {name} cannot be opened: {error}", Kind.NOT_POSSIBLE) from error
    return plaintext.decode(errors="surrogateescape")


def registry_context(cluster_id: str, registry: objects.Registry) -> str:
    return _context(cluster_id, registry.meta.name)


def _context(cluster_id: str, name: str) -> str:
    return f"{CONTEXT}/{cluster_id}/{name}"


def _key(identity: Identity) -> bytes:
    if identity.cluster_key is None:
        raise Refused("this host has no cluster key: only voters log in to registries", Kind.NOT_POSSIBLE)
    return identity.cluster_key
