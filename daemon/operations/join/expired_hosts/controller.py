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
        self._first_seen_down_s: dict[tuple[str, int], float] = {}  # by node id and the time at which it went down
        self._warned_ids: set[str] = set()

    def loop(self) -> Loop:
        return Loop("hosts that are gone", ticker.IDLE_INTERVAL_S, self._work, needed=any_of(objects.Node, is_gone))

    async def _work(self) -> None:
        term = self._voter.leading()
        store = self._voter.store
        now_s = trio.current_time()
        expiring_nodes = {
            (node.meta.id, node.state_since_unix_ms): node for node in store.table(objects.Node).where(is_gone)
        }
        self._first_seen_down_s = {key: self._first_seen_down_s.get(key, now_s) for key in expiring_nodes}
        self._warned_ids &= {node_id for node_id, _ in expiring_nodes}
        for key, node in expiring_nodes.items():
            has_waited = now_s - self._first_seen_down_s[key] >= min(node.remove_after_ms / 1000, WATCHED_S_MIN)
            if not has_waited or not is_due(node, clock.unix_ms()):
                continue
            if reason := why_kept(store, node):
                if node.meta.id not in self._warned_ids:
                    logger.warning("%s is gone, but is not removed: %s", node.meta.name, reason)
                self._warned_ids.add(node.meta.id)
            elif await term.writer.commit(partial(plan_forget, node_id=node.meta.id)):
                logger.info("%s was removed: it was down for longer than its token allows", node.meta.name)
                term.sessions.end(node.meta.id)
                await self._voter.peers.forget(node.meta.id)
