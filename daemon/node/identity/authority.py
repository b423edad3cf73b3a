"""Loads the cluster's CA from the store, where its private key is encrypted ("sealed") with the cluster key.

Only voters hold the cluster key, and they decrypt ("open") the CA's key only to sign. A "rotation" replaces the CA, the
cluster key or both.
"""

from __future__ import annotations

from daemon.node.errors import Kind, Refused
from daemon.node.identity.certificates import CertificateAuthority
from daemon.node.identity.identity import Identity
from daemon.node.identity.sealing import CONTEXT_CA_KEY, SealBroken, seal, unseal
from proto import objects_pb2 as objects
from proto.formats.authorities import bundle_of
from proto.rotation_pb2 import Rotation
from raft.store import Store


def sealed_ca_key(authority: CertificateAuthority, cluster_id: str, cluster_key: bytes) -> bytes:
    """Returns the value for Cluster.ca_private_key_sealed."""
    return seal(cluster_key, authority.key_pem(), ca_context(cluster_id))


def open_authority(cluster: objects.Cluster, cluster_key: bytes | None) -> CertificateAuthority:
    """Returns the CA with its key. Raises Refused if this host's cluster key is missing or wrong."""
    return _open(cluster.meta.id, cluster.ca_certificate_pem, cluster.ca_private_key_sealed, cluster_key)


def open_newest_authority(cluster: objects.Cluster, cluster_key: bytes | None) -> CertificateAuthority:
    """Returns the new CA during a rotation, and otherwise the current one.

    Use it for certificates that would not be renewed before the old CA is dropped.
    """
    if not cluster.next_ca_private_key_sealed:
        return open_authority(cluster, cluster_key)
    certificate_pem = cluster.authorities[-1].certificate_pem
    return _open(cluster.meta.id, certificate_pem, cluster.next_ca_private_key_sealed, cluster_key)


def open_for_clients(cluster: objects.Cluster, identity: Identity) -> CertificateAuthority:
    """Returns the newest CA that this host already trusts."""
    is_accepted = identity.ca_pem == bundle_of(cluster)
    return (open_newest_authority if is_accepted else open_authority)(cluster, identity.cluster_key)


def is_replacing_ca(cluster: objects.Cluster) -> bool:
    return cluster.rotation.ca and cluster.rotation.phase != Rotation.PHASE_DONE


def _open(cluster_id: str, certificate_pem: bytes, sealed: bytes, cluster_key: bytes | None) -> CertificateAuthority:
    if cluster_key is None:
        raise Refused("this host has no cluster key: only voters sign certificates", Kind.NOT_POSSIBLE)
    try:
        return CertificateAuthority.from_pem(certificate_pem, unseal(cluster_key, sealed, ca_context(cluster_id)))
    except (SealBroken, ValueError) as error:
        raise Refused(f"the cluster's CA cannot sign on this host: {error}", Kind.NOT_POSSIBLE) from error


def cluster_of(store: Store) -> objects.Cluster:
    """Returns the single Cluster object. Raises Refused if the store has none yet."""
    cluster = next(iter(store.table(objects.Cluster)), None)
    if cluster is None:
        raise Refused("this host does not know its cluster yet; try again in some seconds", Kind.UNAVAILABLE)
    return cluster


def ca_context(cluster_id: str) -> str:
    """Returns the associated data with which the CA's key is encrypted."""
    return f"{CONTEXT_CA_KEY}/{cluster_id}"
