"""Rebuilds the reply to a deploy that is retried because the first reply was lost. Pure.

The retry finds nothing to change. Reporting that would end `fairway deploy` before the new tasks are ready.
"""

from __future__ import annotations

from copy import deepcopy

from proto import control_pb2 as control
from proto import objects_pb2 as objects
from raft.store import Store

Change = control.ServiceChange


def original_reply(
    store: Store, planned: control.PlanAppReply, app: objects.App, revision: int
) -> tuple[control.PlanAppReply, int]:
    """Returns the reply with the changes that were committed at store revision `revision`, and the app's generation
    (its count of deploys) after them."""
    stored = store.get(objects.App, app.meta.id)
    if stored is None:
        return planned, app.generation
    if stored.meta.version != revision:  # an older generation shows the caller that a later deploy has superseded it
        return planned, max(stored.generation - 1, 1)
    deployed = {
        service.meta.name: service
        for service in store.table(objects.Service).by("app", (stored.meta.tenant, stored.meta.name))
        if service.deployed == stored.generation
    }
    reply = deepcopy(planned)
    for change in reply.changes:
        service = deployed.get(change.service)
        if service is not None and change.action == Change.UNCHANGED:
            change.action = Change.CREATE if service.generation == 1 else Change.UPDATE
    return reply, stored.generation
