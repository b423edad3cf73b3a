"""Pulls the images that services wait for, as plan.py decides.

An `Importer` describes the tenant or app for which an image is pulled, and with which rights.
"""

from __future__ import annotations

import logging
from dataclasses import dataclass, field
from functools import partial
from typing import TypeVar

import trio

from daemon.leader.context import VoterContext
from daemon.node.errors import Kind, Refused
from daemon.node.ids import new_id
from daemon.state.draft import Draft, Plan
from daemon.state.images import Importer
from daemon.state.usage import check_quota
from daemon.workloads.images.missing.plan import (
    RETRY_S_MAX,
    PullAttempt,
    images_to_pull_by_importer,
    next_due,
    settings_version,
)
from daemon.workloads.images.pulls import ImagePulls, Progress
from proto import objects_pb2 as objects
from proto.process import clock

logger = logging.getLogger(__name__)

POLL_INTERVAL_S = 2.0  # between checks for the images of other tenants, while a pull is running

R = TypeVar("R")


@dataclass
class _Queue:
    """Tracks the pull attempts of one tenant or app, whose images are pulled one at a time."""

    settings: object  # the result of `settings_version` when the attempts began
    tries: dict[str, PullAttempt] = field(default_factory=dict)


class MissingImageController:
    """Pulls missing images on the leader, and retries failures with a backoff."""

    def __init__(self, voter: VoterContext, pulls: ImagePulls) -> None:
        self._voter = voter
        self._pulls = pulls
        self._queues: dict[Importer, _Queue] = {}
        self._busy: set[Importer] = set()  # the importers for which a pull is running
        self._pull_ended = trio.Event()

    async def work(self) -> float:
        """Pulls the images that are due, and returns the seconds until the next poll."""
        self._busy.clear()
        async with trio.open_nursery() as nursery:
            while True:
                self._pull_ended = trio.Event()
                wait_s = self._start_due_pulls(nursery)
                if not self._busy:
                    return wait_s
                with trio.move_on_after(POLL_INTERVAL_S):
                    await self._pull_ended.wait()

    def _start_due_pulls(self, nursery: trio.Nursery) -> float:
        store = self._voter.store
        waits_s = []
        missing = images_to_pull_by_importer(store)
        self._queues = {importer: queue for importer, queue in self._queues.items() if importer in missing}
        for importer, names in missing.items():
            if importer in self._busy:
                continue
            settings = settings_version(store, importer.tenant)
            queue = self._queues.get(importer)
            if queue is None or queue.settings != settings:  # new settings may allow a pull that was refused
                queue = self._queues[importer] = _Queue(settings)
            queue.tries = {name: before for name, before in queue.tries.items() if name in names}
            name, wait_s = next_due(names, queue.tries, trio.current_time())
            if name is None:
                waits_s.append(wait_s)
            else:
                self._busy.add(importer)
                nursery.start_soon(self._pull, importer, queue, name)
        self._voter.pull_failures.clear()
        for importer, queue in self._queues.items():
            for name, attempt in queue.tries.items():
                self._voter.pull_failures[importer.tenant, name] = attempt.failure
        return min(waits_s, default=RETRY_S_MAX)

    async def _pull(self, importer: Importer, queue: _Queue, name: str) -> None:
        before = queue.tries.get(name)
        queue.tries[name] = attempt = PullAttempt.after(before, trio.current_time(), before.failure if before else "")
        try:
            # With `refresh`, a digest that the cluster knows is downloaded if no host has it.
            await self._pulls.pull(importer, _LeaderWrites(self._voter, importer, name), name, "@" in name, Progress())
        except Refused as error:
            attempt.failure = error.message
            if before is None or before.failure != error.message:
                logger.warning("image %s of tenant %s cannot be pulled: %s", name, importer.tenant, error.message)
        except Exception:  # must not end the pulls of other tenants
            logger.exception("the pull of image %s for tenant %s has failed", name, importer.tenant)
        attempt.next_s = trio.current_time() + attempt.wait_s
        self._busy.discard(importer)
        self._pull_ended.set()


@dataclass(frozen=True)
class _LeaderWrites:
    voter: VoterContext
    importer: Importer
    name: str

    async def commit(self, plan: Plan[R]) -> R:
        return await self.voter.leading().writer.commit(partial(self._run_checked_plan, plan))

    async def dry_run(self, plan: Plan[R]) -> R:
        return self._run_checked_plan(plan, Draft(self.voter.store, clock.unix_ms(), new_id))

    def _run_checked_plan(self, plan: Plan[R], draft: Draft) -> R:
        store = draft.store
        # Meanwhile the image may have been loaded, or its tenant removed or isolated.
        if self.name not in images_to_pull_by_importer(store).get(self.importer, ()):
            raise Refused("no service waits for it now", Kind.CONFLICT)
        value = plan(draft)
        if owner := store.table(objects.Tenant).unique("name", self.importer.owner):
            check_quota(store, owner, list(draft.builder().changes(store.get)))
        return value
