"""The leader pulls what services wait for: carries out daemon/pulling/wanted_plan.py."""

from __future__ import annotations

import logging

import trio

from daemon.errors import Refused
from daemon.pulling.pulls import ImagePulls, Progress
from daemon.pulling.wanted_plan import Try, next_due, wanted_images
from daemon.state.images import SHARED
from proto import objects_pb2 as objects
from raft.store import Store

logger = logging.getLogger(__name__)


class WantedPulls:
    """Runs on the leader (daemon/leader/leadership.py)."""

    def __init__(self, store: Store, pulls: ImagePulls) -> None:
        self._store = store
        self._pulls = pulls
        self._tries: dict[str, Try] = {}
        self._registries: set[tuple[str, int]] = set()

    async def work(self) -> float:
        """Pulls the next image that is due; seconds until the next look."""
        registries = {(each.meta.id, each.meta.version) for each in self._store.table(objects.Registry)}
        if registries != self._registries:
            self._registries = registries
            self._tries.clear()  # what was refused may be let in now
        wanted = wanted_images(self._store)
        self._tries = {name: before for name, before in self._tries.items() if name in wanted}
        name, wait_s = next_due(wanted, self._tries, trio.current_time())
        if name is None:
            return wait_s
        before = self._tries.pop(name, None)
        try:
            await self._pulls.pull([SHARED], name, False, "leader", Progress())
        except Exception as error:
            self._tries[name] = Try.after(before, trio.current_time(), str(error))
            if not isinstance(error, Refused):
                raise
            if before is None or before.failure != error.message:
                logger.warning("image %s cannot be pulled: %s", name, error.message)
        return 0.0
