"""Gives a voter the cipher for the environment variables in its store, under the current cluster key.

To *seal* variables is to encrypt them, and to *open* them is to decrypt them.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from functools import lru_cache

from google.protobuf.message import Message

from daemon.node.errors import Refused
from daemon.node.identity.authority import open_authority
from daemon.node.identity.identity import Identity
from daemon.node.identity.key_wrapping import cluster_key_for
from daemon.node.identity.variable_sealing import NO_CIPHER, VariableCipher, is_sealed
from proto.objects_pb2 import Cluster, Node
from proto.rules.levels import RELEASES_LEVEL
from raft.cluster_level import feature_level_of
from raft.store import Store
from raft.view import unfiltered

OpenVariables = Callable[[Message], None]
CIPHERS_CACHED_MAX = 16  # a process has one voter, unless it is a simulated cluster


def variable_cipher(store: Store, identity: Identity) -> VariableCipher:
    """Returns a cipher that does nothing while hosts may run a build that cannot open variables. Raises Refused."""
    store = unfiltered(store)
    if feature_level_of(store) < RELEASES_LEVEL:
        return NO_CIPHER
    wrapped = (store.get(Node, identity.node_id) or Node()).wrapped_cluster_key
    cache_slot = _cache_slot(identity.node_id, wrapped, identity.cluster_key)
    if not cache_slot:
        key = cluster_key_for(store, identity)
        for cluster in store.table(Cluster):
            open_authority(cluster, key)  # checks the key: nobody could open what a damaged one has sealed
        # This host's own keys are added, to open values that were read just before a rotation dropped their key.
        cache_slot.append(VariableCipher(key + (identity.cluster_key or b"")))
    return cache_slot[0]


def open_variables(store: Store, identity: Identity, message: Message) -> None:
    """Opens the variables of a message for a host or a client, in place. Without the key, they stay sealed."""
    if is_sealed(message):
        with contextlib.suppress(Refused, ValueError):
            variable_cipher(store, identity).open(message)


@lru_cache(CIPHERS_CACHED_MAX)
def _cache_slot(_node_id: str, _wrapped: bytes, _cluster_key: bytes | None) -> list[VariableCipher]:
    """Returns the list that caches the cipher for these keys, since unwrapping a key is slow."""
    return []
