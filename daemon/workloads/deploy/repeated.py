"""The answer to a deploy that was asked for twice, because the first answer was lost: what the first one did. Pure.

The second plan finds everything as it is to be. To say so would end the command before the new tasks are ready.
"""

from __future__ import annotations

from proto import control_pb2 as control
from proto import objects_pb2 as objects
from raft.store import Store

Change = control.ServiceChange


def as_first(
    store: Store, planned: control.PlanAppReply, app: objects.App, revision: int
) -> tuple[control.PlanAppReply, int]:
    """The plan with what was changed at `revision`, and the generation that the app got by it."""
    stored = store.get(objects.App, app.meta.id)
    if stored is None:
        return planned, app.generation
    if stored.meta.version != revision:  # another deploy has followed: who waits for this one is to notice
        return planned, max(stored.generation - 1, 1)
    deployed = {
        service.meta.name: service
        for service in store.table(objects.Service).by("app", (stored.meta.tenant, stored.meta.name))
        if service.deployed == stored.generation
    }
    reply = control.PlanAppReply()
    reply.CopyFrom(planned)
    for change in reply.changes:
        service = deployed.get(change.service)
        if service is not None and change.action == Change.UNCHANGED:
            change.action = Change.CREATE if service.generation == 1 else Change.UPDATE
    return reply, stored.generation
