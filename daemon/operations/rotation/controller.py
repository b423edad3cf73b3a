"""Drives a rotation of the cluster's CA or key, on the leader.

It polls each host's progress, and starts the next phase when all hosts are ready.
"""

from __future__ import annotations

import logging

import grpc
import trio

from daemon.leader.context import VoterContext
from daemon.leader.loops import CLOSE_POLL_S, Loop, changes_to
from daemon.node.errors import Kind, Refused
from daemon.node.identity.authority import cluster_of
from daemon.node.rpc.relay import host_method, relay
from daemon.operations.rotation.plan import is_running, plan_next_phase
from daemon.state.draft import Draft
from proto import objects_pb2 as objects
from proto.rotation_pb2 import CheckRotationRequest, Rotation
from spec.formatting import names_text

logger = logging.getLogger(__name__)

# The pause after the last host is ready. It lets proxies, which read their keys every two seconds, pick up the new
# ones, and lets earlier calls finish.
SETTLE_S = 3.0
CALL_S_MAX = 2.0
ASKED_AT_ONCE_MAX = 32
NAMES_MAX = 10  # host names shown per reason to wait


def is_absent(node: objects.Node, rotation: Rotation) -> bool:
    """Returns whether the host is down or skipped. It is not waited for, and catches up by itself (catch_up.py)."""
    return node.state == objects.NODE_STATE_DOWN or node.meta.id in rotation.skipped_node_ids


class RotationController:
    """Tracks the hosts' progress in memory only: a new leader asks all hosts again."""

    def __init__(self, voter: VoterContext) -> None:
        self._voter = voter
        self._step = CheckRotationRequest()
        self._pending_work: dict[str, str] = {}  # what each host has yet to do, by node id; "" for a host that is ready
        self._pause_end_s: float | None = None  # when the pause of SETTLE_S ends
        self._problem = ""

    def loop(self) -> Loop:
        return Loop("rotation", 30, self._work, wakes=changes_to("clusters"))

    def waiting_for(self) -> list[str]:
        rotation = cluster_of(self._voter.store).rotation
        if not is_running(rotation) or _step_of(rotation) != self._step:
            return []
        hosts: dict[str, list[str]] = {}
        for node in self._awaited_nodes(rotation):
            if pending := self._pending_work.get(node.meta.id):
                hosts.setdefault(pending, []).append(node.meta.name)
        lines = (f"{names_text(sorted(names), 'hosts', NAMES_MAX)}: {pending}" for pending, names in hosts.items())
        return [*filter(None, [self._problem]), *sorted(lines)]

    async def _work(self) -> float | None:
        rotation = cluster_of(self._voter.store).rotation
        if not is_running(rotation):
            return None
        if _step_of(rotation) != self._step:
            logger.info("rotation %d: %s", rotation.number, Rotation.Phase.Name(rotation.phase))
            self._step = _step_of(rotation)
            self._pending_work = {}
            self._pause_end_s = None
            self._problem = ""
        limiter = trio.CapacityLimiter(ASKED_AT_ONCE_MAX)
        async with trio.open_nursery() as nursery:
            for node in self._awaited_nodes(rotation):
                nursery.start_soon(self._ask, node, limiter)
        if self._awaited_nodes(rotation):
            self._pause_end_s = None
            return CLOSE_POLL_S
        if self._pause_end_s is None:
            self._pause_end_s = trio.current_time() + (SETTLE_S if rotation.phase != Rotation.PHASE_DROP else 0)
        if (remaining_s := self._pause_end_s - trio.current_time()) > 0:
            return remaining_s
        try:
            await self._voter.leading().writer.commit(self._plan)
        except Refused as refused:
            self._problem = refused.message if refused.kind is not Kind.UNAVAILABLE else ""
            raise
        return 0

    def _plan(self, draft: Draft) -> None:
        if _step_of(cluster_of(draft.store).rotation) != self._step:
            return
        plan_next_phase(draft, self._voter.identity)

    def _awaited_nodes(self, rotation: Rotation) -> list[objects.Node]:
        nodes = self._voter.store.table(objects.Node)
        return [node for node in nodes if not is_absent(node, rotation) and self._pending_work.get(node.meta.id) != ""]

    async def _ask(self, node: objects.Node, limiter: trio.CapacityLimiter) -> None:
        async with limiter:
            channel = self._voter.peers.channel(node.meta.id, node.address, node.api_port)
            try:
                pending = (await relay(channel, host_method("CheckRotation"), self._step, timeout=CALL_S_MAX)).pending
            except (grpc.aio.AioRpcError, Refused):
                pending = "no answer"
        self._pending_work[node.meta.id] = pending


def _step_of(rotation: Rotation) -> CheckRotationRequest:
    return CheckRotationRequest(number=rotation.number, phase=rotation.phase)
