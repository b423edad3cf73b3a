"""Removes, on the leader, the hosts that have been down for longer than their join token's `--remove-after` allows."""

from __future__ import annotations

import logging
from functools import partial

import trio

from daemon.leader.context import VoterContext
from daemon.leader.loops import Loop, any_of
from daemon.operations.join.expired_hosts.plan import is_due, is_gone, plan_forget, why_kept
from proto import objects_pb2 as objects
from proto.process import clock, ticker

logger = logging.getLogger(__name__)

# The leader itself must see a host down for this long, or for its `remove_after_ms` if that is shorter. So neither a
# jump of the clock nor an outage of the voters removes a host that is about to return.
WATCHED_S_MIN = 300.0


class ExpiredHostController:
    def __init__(self, voter: VoterContext) -> None:
        self._voter = voter
        self._seen_s: dict[tuple[str, int], float] = {}  # when first seen down, by node id and time of going down
        self._warned_ids: set[str] = set()

    def loop(self) -> Loop:
        return Loop("hosts that are gone", ticker.IDLE_INTERVAL_S, self._work, needed=any_of(objects.Node, is_gone))

    async def _work(self) -> None:
        leading = self._voter.leading()
        store = self._voter.store
        now_s = trio.current_time()
        gone = {(node.meta.id, node.state_since_unix_ms): node for node in store.table(objects.Node).where(is_gone)}
        self._seen_s = {key: self._seen_s.get(key, now_s) for key in gone}
        self._warned_ids &= {node_id for node_id, _ in gone}
        for key, node in gone.items():
            has_waited = now_s - self._seen_s[key] >= min(node.remove_after_ms / 1000, WATCHED_S_MIN)
            if not has_waited or not is_due(node, clock.unix_ms()):
                continue
            if reason := why_kept(store, node):
                if node.meta.id not in self._warned_ids:
                    logger.warning("%s is gone, but is not removed: %s", node.meta.name, reason)
                self._warned_ids.add(node.meta.id)
            elif await leading.writer.commit(partial(plan_forget, node_id=node.meta.id)):
                logger.info("%s was removed: it was down for longer than its token allows", node.meta.name)
                leading.sessions.end(node.meta.id)
                await self._voter.peers.forget(node.meta.id)
