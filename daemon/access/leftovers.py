"""Warns about objects that a revoked account created and that still give access or send out data. Pure.

An actor is an account's name with its kind, such as "user/anna". A `confined` webhook belongs to one tenant.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from typing import Any

from daemon.node.identity.tokens import is_usable
from daemon.state.tenants import advice_on
from proto.data_backups_pb2 import BackupTarget
from proto.maintenance_pb2 import MaintenanceSchedule
from proto.objects_pb2 import JoinToken
from proto.oidc_pb2 import OidcRule
from proto.packages_pb2 import Signer
from proto.webhooks_pb2 import Webhook
from raft.store import Store
from spec.formatting import plural

LINES_MAX = 50
# For each object kind that has a `created_by` field: its name in messages, and the command that removes it.
COMMANDS: dict[Any, tuple[str, str]] = {
    JoinToken: ("join token", "host token revoke"),
    OidcRule: ("rule", "auth rule rm"),
    Webhook: ("webhook", "webhook rm"),
    BackupTarget: ("backup target", "backup target rm"),
    MaintenanceSchedule: ("maintenance schedule", "maintenance schedule rm"),
    Signer: ("signer", "signer rm"),
}


def is_created_by(stored: Any, actor: str) -> bool:
    """Returns whether the actor created the object. Earlier secrets of the actor's token count as the actor."""
    return actor in (stored.created_by, stored.created_by.partition(":old-")[0])


def leftover_warnings(store: Store, actor: str, now_unix_ms: int) -> Iterator[str]:
    for kind, (noun, command) in COMMANDS.items():
        active_objects = [
            stored for stored in store.table(kind) if kind is not JoinToken or is_usable(stored, now_unix_ms)
        ]
        created_objects = sorted(
            (stored for stored in active_objects if is_created_by(stored, actor)), key=lambda stored: stored.meta.name
        )
        for stored in created_objects[:LINES_MAX]:
            name = stored.meta.id if kind is JoinToken else stored.meta.name
            advice = f"`fairway {command} {shlex.quote(name)}` ends it"
            yield f"{actor} created the {noun} {name}, which stays; " + (
                advice_on(stored, advice) if kind is Webhook and stored.confined else advice
            )
        listing = f"`fairway {command.rpartition(' ')[0]} ls`"
        if len(created_objects) > LINES_MAX:
            yield f"{actor} created {plural(len(created_objects) - LINES_MAX, f'more {noun}')}; see {listing}"
        if unknown_count := sum(not stored.created_by for stored in active_objects):
            yield f"the cluster does not know who created {plural(unknown_count, noun)}; check {listing}"
