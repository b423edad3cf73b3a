"""Plans changes against the newest state and commits them, batching those that queue up during a commit.

Every change of the cluster's state on the leader goes through one `Writer`, so two planners never race for the same
object; compare-and-set still guards against a former leader's writes.

Queued changes are planned in order, each as if the earlier ones were committed (`Store.rehearsal` applies them
tentatively), and proposed together. Each remains a separate transaction with its own request id and result, and
requires what its predecessor wrote: if that one fails, all that were planned on top of it fail too and are planned
again. The result of a plan that changes nothing, or refuses, counts only once all earlier ones are committed.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable
from typing import Any, Generic, Protocol, TypeVar, cast

import trio

from daemon.node.effects import note_effect
from daemon.node.errors import Kind, NotLeading, Refused
from daemon.node.rpc.errors import ONLY_VOTER_SLOW
from daemon.state.draft import Draft, Plan
from proto.process import clock
from proto.store_pb2 import Transaction, TransactionResult
from raft.cluster_level import feature_level_problem
from raft.errors import Ambiguous, NotLeader, NotServed, Unavailable
from raft.member import Member, Proposal
from raft.store import Store
from raft.transaction import TransactionBuilder, chained, chained_version

logger = logging.getLogger(__name__)

R = TypeVar("R")
Check = Callable[[Store, TransactionBuilder], None]  # validates every change; raises Refused
PROPOSE_TIMEOUT_S = 10.0
CONFLICT_TRIES_MAX = 5
AMBIGUOUS_TRIES_MAX = 3
WAITERS_MAX = 1_000
BATCH_CHANGES_MAX = 64  # changes that are proposed together
BATCH_PLANNING_S = 0.02  # after this much planning, the remaining changes wait for the next batch
BATCH_BYTES_MAX = 512 * 1024  # the total size of a batch, unless one transaction alone is larger

NO_LEADER = (
    "this host does not lead the cluster now, or has lost its majority; nothing was changed. "
    "Try again, or see `fairway status` on another host"
)
UNKNOWN_AND_SLOW = (
    "the change may or may not have been committed: the only voter is overloaded; check before trying again"
)
UNKNOWN = (
    "the change may or may not have been committed: this host lost its majority, or stopped leading, before it "
    "heard; look before trying again"
)


class Author(Protocol):
    """Represents a caller whose changes are limited by their rights (daemon/access/call.py)."""

    @property
    def actor(self) -> str: ...

    def run_plan(self, plan: Plan[R], draft: Draft) -> tuple[TransactionBuilder, R]:
        """Runs `plan` on what the author may see. Raises Refused where it changes what the author may not."""


class _Change(Generic[R]):
    """Holds one attempt to plan and commit a caller's change."""

    def __init__(self, plan: Plan[R], actor: str | Author, request_id: str) -> None:
        self.plan = plan
        self.actor = actor
        self.request_id = request_id
        self.planned = trio.Event()
        self.value: R | None = None
        self.refusal: Exception | None = None  # what `plan` raised
        self.transaction: Transaction | None = None  # None where nothing changes
        self.proposal: Proposal | NotServed | None = None  # None if it is not part of a batch, and is proposed singly
        self.before: _Change[Any] | None = None  # the change that this one was planned on top of
        self.ended = trio.Event()
        self.committed = False


class Writer:
    """Serialises all of the leader's writes to the store."""

    def __init__(
        self,
        member: Member,
        now_unix_ms: Callable[[], int],
        new_id: Callable[[], str],
        check: Check = lambda *_: None,
        jumped_unix_ms: Callable[[], int] = lambda: 0,
    ) -> None:
        self._member = member
        self._check = check
        self._now_unix_ms = now_unix_ms
        self._jumped_unix_ms = jumped_unix_ms
        self._new_id = new_id
        self._waiting: deque[_Change[Any]] = deque()
        self._in_flight: set[_Change[Any]] = set()

    @property
    def store(self) -> Store:
        return self._member.store

    def changes_waiting(self) -> int:
        return len(self._waiting)

    async def commit(self, plan: Plan[R], actor: str | Author = "leader", request_id: str = "") -> R:
        """Runs `plan(draft)`, commits the draft and returns the plan's value.

        `actor` is a string only when the cluster acts on its own behalf or a host's. `plan` must not keep the
        store's objects, and cannot wait. An empty draft commits nothing. After a conflict, `plan` runs again. Raises
        Refused, or whatever `plan` raised.
        """
        return (await self.commit_with_revision(plan, actor, request_id))[0]

    async def commit_with_revision(
        self, plan: Plan[R], actor: str | Author = "leader", request_id: str = ""
    ) -> tuple[R, int]:
        """Does what `commit` does, and also returns the store's revision after it."""
        if len(self._waiting) >= WAITERS_MAX:
            raise Refused("the leader has too many changes waiting; try again", Kind.UNAVAILABLE)
        for attempt in range(CONFLICT_TRIES_MAX):
            change = _Change(plan, actor, self._request_id(request_id, attempt))
            if attempt:
                self._waiting.appendleft(change)
            else:
                self._waiting.append(change)
            try:
                self._plan_waiting()
                await change.planned.wait()
                revision = await self._outcome(change)
            finally:
                self._end(change)
            if revision is not None:
                return cast(R, change.value), revision
        raise Refused("the objects were changed again and again meanwhile; try again", Kind.UNAVAILABLE)

    def has_committed(self, request_id: str) -> bool:
        """Returns whether this request was already committed, as when a caller retries after losing the reply."""
        tries = (self.store.outcome_of(self._request_id(request_id, attempt)) for attempt in range(CONFLICT_TRIES_MAX))
        return bool(request_id) and any(result is not None and result.code == TransactionResult.OK for result in tries)

    def _request_id(self, caller_request_id: str, attempt: int) -> str:
        """Returns an attempt's id. The store remembers failed attempts too, so each needs its own id, which is the same
        if the caller retries."""
        if not caller_request_id:
            return self._new_id()
        return f"{caller_request_id}-{attempt}" if attempt else caller_request_id

    def _end(self, change: _Change[Any]) -> None:
        change.ended.set()
        if isinstance(change.proposal, Proposal):
            change.proposal.close()
        if not change.planned.is_set():
            self._waiting.remove(change)
        self._in_flight.discard(change)
        self._plan_waiting()

    # Planning.

    def _plan_waiting(self) -> None:
        """Plans and proposes the queued changes, unless others are in flight."""
        if self._in_flight or not self._waiting:
            return
        until_s = clock.monotonic_s() + BATCH_PLANNING_S
        size = 0
        chain: list[_Change[Any]] = []
        with self.store.rehearsal() as rehearse:
            while self._waiting and len(self._in_flight) < BATCH_CHANGES_MAX:
                change = self._waiting[0]
                change.before = chain[-1] if chain else None
                transaction = self._plan_transaction(change)
                if transaction is not None:
                    if chain:
                        size += transaction.ByteSize()
                        previous = chain[-1].transaction
                        assert previous is not None
                        if size > BATCH_BYTES_MAX or not chained(transaction, previous, len(chain) - 1):
                            break  # it is planned again when those before it are committed
                    else:
                        size = transaction.ByteSize()
                    change.transaction = transaction
                    chain.append(change)
                self._waiting.popleft()
                self._in_flight.add(change)
                change.planned.set()
                if not self._waiting or clock.monotonic_s() >= until_s:
                    break
                if transaction is not None and not rehearse(transaction, chained_version(len(chain) - 1)):
                    break  # it will be refused: nothing can be planned upon it
        if len(chain) > 1:
            self._propose_batch(chain)

    def _plan_transaction(self, change: _Change[Any]) -> Transaction | None:
        change.refusal = None
        try:
            actor = change.actor
            draft = Draft(self.store, self._now_unix_ms(), self._new_id)
            draft.jumped_unix_ms = self._jumped_unix_ms()
            if isinstance(actor, str):
                change.value = change.plan(draft)
                builder = draft.builder()
            else:
                (builder, change.value) = actor.run_plan(change.plan, draft)
                actor = actor.actor
            if not len(builder):
                return None
            self._check(self.store, builder)
            transaction = builder.build(change.request_id, actor, self._now_unix_ms())
            level_problem = feature_level_problem(self.store, transaction)
            if level_problem:  # checked before chaining, since older builds would halt at this transaction
                raise Refused(level_problem, Kind.NOT_POSSIBLE)
            return transaction
        except Exception as error:
            change.refusal = error
            return None

    def _propose_batch(self, chain: list[_Change[Any]]) -> None:
        proposals: list[Proposal | NotServed]
        try:
            transactions = [change.transaction for change in chain if change.transaction is not None]
            proposals = [*self._member.propose_chain(transactions, PROPOSE_TIMEOUT_S)]
        except NotServed as error:
            proposals = [error] * len(chain)
        for change, proposal in zip(chain, proposals, strict=True):
            change.proposal = proposal

    # Outcomes.

    async def _outcome(self, change: _Change[Any]) -> int | None:
        """Returns the revision at which the change committed, or None if it must be planned again. Raises Refused."""
        if change.transaction is None:
            if change.before is not None:
                await change.before.ended.wait()
                if not change.before.committed:
                    return None
            if change.refusal is not None:
                raise change.refusal
            return self.store.revision
        result = await self._result(change, change.transaction)
        if result.code == TransactionResult.CONFLICT:
            logger.debug("planned anew: %s", result.message)
            return None
        if result.code != TransactionResult.OK:
            raise Refused(result.message, Kind.CONFLICT if result.code == TransactionResult.DUPLICATE else Kind.INVALID)
        change.committed = True
        note_effect()
        return result.revision

    async def _result(self, change: _Change[Any], transaction: Transaction) -> TransactionResult:
        proposal: Proposal | NotServed | None = change.proposal
        may_have_committed = False
        for _ in range(AMBIGUOUS_TRIES_MAX):
            try:
                if isinstance(proposal, NotServed):
                    raise proposal
                if proposal is not None:
                    return await proposal.result()
                # A retry of a batched change gets the first attempt's result, or a conflict.
                return await self._member.propose(transaction, PROPOSE_TIMEOUT_S)
            except Ambiguous:
                may_have_committed = True
                proposal = None  # the request id makes the repeat harmless
            except (NotLeader, Unavailable) as error:
                if may_have_committed:  # an earlier attempt may still have been committed
                    raise Refused(UNKNOWN, Kind.UNAVAILABLE) from error
                is_slow = isinstance(error, Unavailable) and self._member.status().leads_alone
                raise NotLeading(ONLY_VOTER_SLOW if is_slow else NO_LEADER) from error
        raise Refused(UNKNOWN_AND_SLOW if self._member.status().leads_alone else UNKNOWN, Kind.UNAVAILABLE)
