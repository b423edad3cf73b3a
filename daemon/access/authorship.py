"""Records the caller in the service revisions that its change creates. Pure."""

from __future__ import annotations

from typing import cast

from proto.objects_pb2 import Service
from raft.store import Store
from raft.transaction import TransactionBuilder


def set_revision_actor(builder: TransactionBuilder, store: Store, actor: str) -> None:
    """Sets the actor of each service version that `builder` creates, for `service history`."""
    for change in builder.changes(store.get, ("services",)):
        before, after = cast(Service | None, change.before), cast(Service | None, change.after)
        if after is not None and (before is None or before.generation != after.generation):
            (after.rollout if after.rollout.generation == after.generation else after).actor = actor
            builder.amend(after)
