"""Seals the secret fields of all stored objects (raft/schema.py) under a new cluster key.

To seal is to encrypt with authentication, bound to a context string that names the object and field. During a rotation,
`cluster_key` holds two keys, of which the first is the new one.
"""

from __future__ import annotations

from copy import deepcopy
from typing import Any

from daemon.node.errors import Kind, Refused
from daemon.node.identity.authority import ca_context, cluster_of
from daemon.node.identity.field_sealing import field_context
from daemon.node.identity.file_sealing import file_context, fingerprint
from daemon.node.identity.identity import Identity
from daemon.node.identity.key_wrapping import cluster_key_for
from daemon.node.identity.registry_sealing import registry_context
from daemon.node.identity.sealing import SealBroken, keys_in, seal, unseal
from daemon.state.draft import Draft
from proto import objects_pb2 as objects
from raft.schema import KINDS, kind_of_message
from raft.store import Store
from raft.transaction import PLAN_BYTES_MAX, TransactionBuilder

OBJECTS_AT_ONCE_MAX = 200
SEALED_KINDS = tuple(kind for kind in KINDS if kind.secret)
# The tables whose objects an API call seals before it commits. The Cluster is not among them: its CA key is sealed
# within the plan that stores it, so its seal cannot be outdated.
_SEALED_BY_CALLS = frozenset(kind.table for kind in SEALED_KINDS if kind.message is not objects.Cluster)


def context_of(cluster_id: str, stored: Any, name: str) -> str:
    """Returns the context under which a field is sealed. Three kinds of objects predate `field_context`."""
    if isinstance(stored, objects.Cluster):
        return ca_context(cluster_id)
    if isinstance(stored, objects.TaskFile):
        return file_context(cluster_id, stored)
    if isinstance(stored, objects.Registry):
        return registry_context(cluster_id, stored)
    return field_context(cluster_id, stored, name)


def plan_resealing(draft: Draft, cluster_key: bytes) -> None:
    """Reseals the next batch of objects that are not sealed under the first key; changes nothing if none are left.
    Raises Refused for an object that neither key decrypts."""
    cluster_id = cluster_of(draft.store).meta.id
    for kind in SEALED_KINDS:
        for stored in draft.store.table(kind.message):
            if stale_fields := _stale_fields(stored, cluster_id, keys_in(cluster_key)[0]):
                draft.update(_resealed(stored, stale_fields, cluster_id, cluster_key))
            if draft.size_bytes >= PLAN_BYTES_MAX or draft.change_count >= OBJECTS_AT_ONCE_MAX:
                return


def check_seals(identity: Identity, store: Store, builder: TransactionBuilder) -> None:
    """Raises Refused if a slow API call has sealed a change under a cluster key that has been dropped since."""
    if not any(cluster.rotation.key_replaced_unix_ms for cluster in store.table(objects.Cluster)):
        return
    written_objects = [
        change.after for change in builder.changes(store.get, _SEALED_BY_CALLS) if change.after is not None
    ]
    if not written_objects:
        return
    key = cluster_key_for(store, identity)
    if any(_stale_fields(stored, identity.cluster_id, key) for stored in written_objects):
        raise Refused("the cluster key was replaced during this call; nothing was changed: try again", Kind.UNAVAILABLE)


def _stale_fields(stored: Any, cluster_id: str, key: bytes) -> list[str]:
    names = []
    for name in kind_of_message(type(stored)).secret:
        try:
            if sealed := getattr(stored, name):
                unseal(key, sealed, context_of(cluster_id, stored, name))
        except SealBroken:
            names.append(name)
    return names


def _resealed(stored: Any, names: list[str], cluster_id: str, cluster_key: bytes) -> Any:
    after = deepcopy(stored)
    for name in names:
        context = context_of(cluster_id, stored, name)
        try:
            plain = unseal(cluster_key, getattr(stored, name), context)
        except SealBroken as error:
            table = kind_of_message(type(stored)).table
            raise Refused(
                f"{stored.meta.name} in {table}: it opens with neither key; remove it or set it again",
                Kind.NOT_POSSIBLE,
            ) from error
        setattr(after, name, seal(cluster_key, plain, context))
        if isinstance(after, objects.TaskFile):
            after.fingerprint = fingerprint(keys_in(cluster_key)[0], context, plain)
    return after
