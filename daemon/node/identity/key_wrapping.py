"""Encrypts ("wraps") a new cluster key to each voter's own key, so that the Raft log can distribute it.

The cluster key is the one that encrypts the secrets in the store. Wrapping uses ECDH with an ephemeral P-256 key,
HKDF-SHA-256 (RFC 5869), then the AES-256-GCM of sealing.py.
"""

from __future__ import annotations

from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from daemon.node.identity.file_sealing import required_key
from daemon.node.identity.identity import Identity
from daemon.node.identity.keys import PrivateKey, PublicKey, new_private_key, require_p256
from daemon.node.identity.sealing import KEY_BYTES, seal, unseal
from proto import objects_pb2 as objects
from raft.store import Store

_CONTEXT = "fairway/wrapped-cluster-key"
_POINT_BYTES = 33


def public_key_der(key: PublicKey) -> bytes:
    return key.public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)


def wrap(cluster_key: bytes, node: objects.Node) -> bytes:
    """Returns the value for Node.wrapped_cluster_key. Raises ValueError if the node's public key is not stored."""
    recipient = require_p256(serialization.load_der_public_key(node.public_key))
    ephemeral_key = new_private_key()
    point = ephemeral_key.public_key().public_bytes(
        serialization.Encoding.X962, serialization.PublicFormat.CompressedPoint
    )
    return point + seal(_shared_key(ephemeral_key, recipient, point), cluster_key, f"{_CONTEXT}/{node.meta.id}")


def unwrap(node: objects.Node, key: PrivateKey) -> bytes:
    """Decrypts the node's wrapped cluster key. Raises ValueError."""
    point = node.wrapped_cluster_key[:_POINT_BYTES]
    sealed = node.wrapped_cluster_key[_POINT_BYTES:]
    sender = ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256R1(), point)
    return unseal(_shared_key(key, sender, point), sealed, f"{_CONTEXT}/{node.meta.id}")


def cluster_key_for(store: Store, identity: Identity) -> bytes:
    """Returns the cluster key that matches `store`, which `identity` may lag behind. Raises Refused on a worker."""
    node = store.get(objects.Node, identity.node_id)
    if node is not None and node.wrapped_cluster_key:
        return unwrap(node, identity.key)
    return required_key(identity.cluster_key)


def _shared_key(private_key: PrivateKey, public_key: PublicKey, point: bytes) -> bytes:
    return HKDF(hashes.SHA256(), KEY_BYTES, point, _CONTEXT.encode()).derive(
        private_key.exchange(ec.ECDH(), public_key)
    )
