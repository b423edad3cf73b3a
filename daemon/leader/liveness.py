"""The leader's loop that probes silent hosts, and stores which hosts are up."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping

import trio

from daemon.leader.host_probe import Knocking
from daemon.leader.liveness_plan import Limits, Signs, calm_s, falling_silent, plan_liveness
from daemon.leader.loops import CLOSE_LOOK_S
from daemon.leader.writer import Writer
from proto.objects_pb2 import NODE_STATE_DOWN, Node
from proto.process.sockets import Sockets

logger = logging.getLogger(__name__)


class Liveness:
    """Of one time in office. Probes run in `nursery`; for the other arguments see `Signs`."""

    def __init__(
        self,
        writer: Writer,
        limits: Limits,
        clock: Callable[[], float],
        nursery: trio.Nursery,
        last_heard_s: Mapping[str, float],
        kept_out: Mapping[str, str],
        first: bool,
        sockets: Sockets,
    ) -> None:
        self._writer, self._limits, self._clock, self._nursery = writer, limits, clock, nursery
        self._knocking = knocking = Knocking(clock, limits.down_s, sockets)
        self._signs = Signs(last_heard_s, clock(), knocking.answered_s, kept_out, first, knocking.unanswered_s)
        self._judged = -1  # the store's revision at the last plan

    async def work(self) -> float:
        """Returns the seconds until a host may fall silent."""
        writer, signs, limits, clock = self._writer, self._signs, self._limits, self._clock
        if self._judged != writer.store.revision or not calm_s(writer.store, signs, limits, clock()):
            revision = writer.store.revision
            silent = falling_silent(writer.store, signs, limits, clock())
            self._knocking.knock(self._nursery, silent)
            await writer.carry_out(lambda store, now: plan_liveness(store, signs, limits, clock(), now))
            self._judged = revision
            for before in silent:
                node = writer.store.get(Node, before.meta.id)
                if node is not None and node.state == NODE_STATE_DOWN != before.state:
                    logger.warning("host %s is down: %s", node.meta.name, node.state_message)
        return max(calm_s(writer.store, signs, limits, clock()), CLOSE_LOOK_S)
