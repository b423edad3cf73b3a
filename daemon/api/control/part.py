"""What the parts of the control API share."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from daemon.context import VoterContext
from daemon.leader.writer import swapped
from daemon.rpc.caller import Caller
from raft.store import Store
from raft.transaction import TransactionBuilder

R = TypeVar("R")


class ControlPart:
    """Each public method serves the rpc of its name."""

    def __init__(self, context: VoterContext) -> None:
        self._context = context

    async def _commit(
        self, caller: Caller, plan: Callable[[Store, int, Callable[[], str]], tuple[R, TransactionBuilder]]
    ) -> R:
        """Commits what `plan(store, now_unix_ms, new_id)` builds, and returns its value. Raises Refused."""
        value, _ = await self._context.leading().writer.commit(
            lambda store, now, new_id: swapped(plan(store, now, new_id)), caller.actor
        )
        return value

    async def _change(self, caller: Caller, plan: Callable[[Store], TransactionBuilder]) -> None:
        """The same for a plan that needs only the store and has nothing to tell."""
        await self._commit(caller, lambda store, _now, _id: (None, plan(store)))
