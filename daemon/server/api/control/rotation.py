"""Implements the control API's methods for key and CA rotations."""

from __future__ import annotations

from daemon.access.call import Call
from daemon.node.identity.authority import cluster_of
from daemon.node.identity.certificates import PeerKind
from daemon.operations.rotation.controller import RotationController, is_absent
from daemon.operations.rotation.exposed import exposed_objects
from daemon.operations.rotation.plan import is_running, plan_start
from daemon.state.draft import Draft
from proto import objects_pb2 as objects
from proto.process import clock
from proto.rotation_pb2 import GetRotationReply, GetRotationRequest, StartRotationReply, StartRotationRequest
from raft.view import unfiltered


class ControlRotation:
    """Runs on the leader."""

    def __init__(self, driver: RotationController) -> None:
        self._controller = driver

    async def start_rotation(self, request: StartRotationRequest, call: Call) -> StartRotationReply:
        peer = call.caller.peer
        operator = peer.name if peer is not None and peer.kind is PeerKind.OPERATOR else ""
        await call.current_store()

        def plan(draft: Draft) -> StartRotationReply:
            draft.store = unfiltered(draft.store)
            return plan_start(draft, call.identity, request, operator)

        return await call.commit(plan)

    async def get_rotation(self, request: GetRotationRequest, call: Call) -> GetRotationReply:
        store = unfiltered(await call.current_store())
        now_unix_ms = clock.unix_ms()
        rotation = cluster_of(store).rotation
        reply = GetRotationReply(
            rotation=rotation,
            waiting_for=self._controller.waiting_for(),
            absent_nodes=sorted(
                node.meta.name
                for node in store.table(objects.Node)
                if (is_absent(node, rotation) if is_running(rotation) else node.state == objects.NODE_STATE_DOWN)
            ),
            cluster_id=call.identity.cluster_id,
        )
        if request.exposed:  # also list the secrets that someone with the old keys may know
            reply.exposed.extend(exposed_objects(store, rotation.started_unix_ms or now_unix_ms, now_unix_ms))
        return reply
