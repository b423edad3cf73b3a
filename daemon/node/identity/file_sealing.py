"""Seals secrets under the cluster key for the store. Configs are stored in plaintext.

To "seal" is to encrypt with authentication. Only voters hold the cluster key. While that key is being replaced (a
"rotation"), `cluster_key` holds two keys. A "fingerprint" is a keyed hash of a secret's content.
"""

from __future__ import annotations

import hashlib
import hmac

from daemon.node.errors import Kind, Refused
from daemon.node.identity.sealing import SealBroken, keys_in, seal, unseal
from proto import objects_pb2 as objects

CONTEXT = "fairway/secret"
FINGERPRINT_BYTES = 32
_FINGERPRINT_LABEL = b"fairway/secret-fingerprint"


def prepare_file(
    kind: objects.FileKind.ValueType,
    tenant: str,
    name: str,
    content: bytes,
    cluster_id: str,
    cluster_key: bytes | None,
) -> objects.TaskFile:
    """Returns the file to store, without id and version. A secret's content is sealed.

    During a rotation it has a fingerprint under each key; store only the first. Raises Refused on a host without the
    cluster key.
    """
    file = objects.TaskFile(kind=kind, size_bytes=len(content))
    file.meta.name = name
    file.meta.tenant = tenant
    file.meta.format = 1
    if kind != objects.FILE_KIND_SECRET:
        file.content = content
        return file
    key = required_key(cluster_key)
    file.sealed = seal(key, content, file_context(cluster_id, file))
    file.fingerprint = b"".join(
        fingerprint(candidate_key, file_context(cluster_id, file), content) for candidate_key in keys_in(key)
    )
    return file


def content_of(file: objects.TaskFile, cluster_id: str, cluster_key: bytes | None) -> bytes:
    """Returns the file's plaintext. Raises Refused if this host's cluster key is missing or wrong."""
    if file.kind != objects.FILE_KIND_SECRET:
        return file.content
    try:
        return unseal(required_key(cluster_key), file.sealed, file_context(cluster_id, file))
    except SealBroken as error:
        raise Refused(f"secret {file.meta.name} cannot be opened on this host: {error}", Kind.NOT_POSSIBLE) from error


def same_content(stored: objects.TaskFile, new: objects.TaskFile) -> bool:
    """Returns whether two versions have the same content, without unsealing them."""
    fingerprints = new.fingerprint[:FINGERPRINT_BYTES], new.fingerprint[-FINGERPRINT_BYTES:]
    return (stored.content, stored.size_bytes) == (new.content, new.size_bytes) and stored.fingerprint in fingerprints


def required_key(cluster_key: bytes | None) -> bytes:
    if cluster_key is None:
        raise Refused("this host has no cluster key: only voters seal and open secrets", Kind.NOT_POSSIBLE)
    return cluster_key


def fingerprint(cluster_key: bytes, context: str, content: bytes) -> bytes:
    """Returns an HMAC-SHA-256 (RFC 2104) under a derived key, so that short secrets cannot be guessed from it."""
    key = hmac.digest(cluster_key, _FINGERPRINT_LABEL, hashlib.sha256)
    return hmac.digest(key, context.encode() + b"\0" + content, hashlib.sha256)


def file_context(cluster_id: str, file: objects.TaskFile) -> str:
    return f"{CONTEXT}/{cluster_id}/{file.meta.tenant}/{file.meta.name}"
