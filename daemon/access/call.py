"""Defines `Call`, through which a handler of the control API reads and changes the cluster.

A plan is a function that makes its changes in a `Draft`, which the leader's writer then commits as one transaction.
`member.store` is this voter's unfiltered store. A verb is a kind of right, such as DEPLOY.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any, Protocol, TypeVar

from daemon.access.admission import Access, admit
from daemon.access.authorship import set_actor
from daemon.access.privileged_services import check_entry
from daemon.access.rate_limits import Meter
from daemon.access.rights import rights_of
from daemon.access.views import planning_view, reading_view
from daemon.access.writes import check_action, check_writes
from daemon.leader.context import VoterContext
from daemon.node.effects import note_effect
from daemon.node.identity.authority import cluster_of
from daemon.node.ids import new_id
from daemon.node.rpc.caller import Caller
from daemon.node.rpc.service import Method
from daemon.state.draft import Draft, Plan
from proto import objects_pb2 as objects
from proto.process import clock
from proto.rules.callers import ServedBy
from proto.rules.roles import Verb
from raft.store import Store
from raft.transaction import TransactionBuilder

R = TypeVar("R")


class Auditor(Protocol):
    """Writes the audit record of one call (daemon/access/audit/calls.py)."""

    def with_record(self, call: Call, builder: TransactionBuilder, store: Store) -> TransactionBuilder: ...

    async def record_action(self, call: Call, subjects: Sequence[Any]) -> None: ...


@dataclass(frozen=True, kw_only=True)
class Call(VoterContext):
    """Gives one caller access to this voter: `store` holds only what it may see, and every write is checked."""

    method: Method
    caller: Caller
    meter: Meter  # charges the call to the caller's rate limits
    named_tenant: str = ""  # the tenant that the request names, if any
    auditor: Auditor | None = None
    handler: Callable[..., Any] | None = None  # overrides the method's usual handler

    @cached_property
    def access(self) -> Access:
        """Returns the caller's access at the start of the call. Raises Refused if it may not call the method."""
        return self.access_now()

    def access_now(self) -> Access:
        store = self.member.store
        rights = rights_of(store, self.caller.peer, clock.unix_ms())
        is_forwarded = bool(self.caller.region) and self.caller.region != cluster_of(store).region
        return admit(store, rights, self.method.rule, self.caller.tenant, self.named_tenant, forwarded=is_forwarded)

    @property
    def actor(self) -> str:
        return self.access.rights.actor

    @property
    def tenant(self) -> str:
        """Returns the tenant in which the call creates objects."""
        return self.access.tenant

    @property
    def is_for_tenant(self) -> bool:
        """Returns whether the objects that the call creates are for its tenant only, rather than for the cluster."""
        return self.access.tenant_scoped or not self.access.rights.is_admin

    def in_tenant(self, tenant: str) -> Call:
        """Returns the call for the tenant that the request names, or unchanged if `tenant` is empty."""
        return replace(self, named_tenant=tenant) if tenant else self

    @cached_property
    def store(self) -> Store:
        return reading_view(self.member.store, self.access)

    async def current_store(self) -> Store:
        if self.method.rule.served_by is ServedBy.CURRENT_VOTER and self.leadership.current is None:
            return self.store  # this follower caught up with the leader before it accepted the call
        return await super().current_store()

    def require_entry(self, task: objects.Task, debug: bool = False) -> objects.Task:
        """Returns the task if the caller may enter it, as by exec or cp. Raises Refused."""
        check_entry(self.member.store, self.access.rights, task, debug)
        return task

    def is_deployer_of(self, tenant: str, app: str) -> bool:
        return self.access.rights.has(Verb.DEPLOY, tenant, app)

    def require_deployer_of(self, app: str) -> None:
        """Raises Refused, naming the one missing grant, unless the caller may deploy this app of the call's tenant."""
        if not self.is_deployer_of(self.tenant, app):
            raise self.access.rights.refusal(Verb.DEPLOY, self.tenant, app)

    async def commit(self, plan: Plan[R], request_id: str = "") -> R:
        """Runs `plan` on the objects that the caller may see, checks its changes, and commits them."""
        return await self.leading().writer.commit(plan, self, request_id)

    async def commit_with_revision(self, plan: Plan[R], request_id: str = "") -> tuple[R, int]:
        return await self.leading().writer.commit_with_revision(plan, self, request_id)

    async def change_own_account(self, plan: Plan[None]) -> None:
        """Commits an update of the caller's own account, for which it needs no right.

        `plan` gets the whole store, and its writes are not checked.
        """

        def unless_revoked(draft: Draft) -> None:
            rights_of(draft.store, self.caller.peer, clock.unix_ms())
            plan(draft)

        await self.leading().writer.commit(unless_revoked, self.actor)

    async def audit(self, *subjects: Any) -> None:
        """Records an action on `subjects` that writes nothing to the store. Call it before acting.

        Raises Refused if the record cannot be stored, or if the caller lacks the call's right on one of the subjects.
        """
        check_action(self.access, subjects)
        note_effect()  # from here on, the call must not be retried at another leader
        if self.auditor is not None:
            await self.auditor.record_action(self, subjects)

    def has_committed(self, request_id: str) -> bool:
        return self.leading().writer.has_committed(request_id)

    async def dry_run(self, plan: Plan[R], to_build: Iterable[str] = ()) -> R:
        """Returns the value that `commit` would return, or raises its refusal, without committing."""
        await self.current_store()
        return self._run_checked_plan(plan, Draft(self.member.store, clock.unix_ms(), new_id), to_build)[1]

    def run_plan(self, plan: Plan[R], draft: Draft) -> tuple[TransactionBuilder, R]:
        """Runs a plan for the writer, with the rights that the caller has at this moment."""
        builder, value = self._run_checked_plan(plan, draft)
        set_actor(builder, draft.store, self.actor, self.caller.peer)
        return (builder if self.auditor is None else self.auditor.with_record(self, builder, draft.store)), value

    def _run_checked_plan(
        self, plan: Plan[R], unfiltered_draft: Draft, to_build: Iterable[str] = ()
    ) -> tuple[TransactionBuilder, R]:
        access = replace(self.access_now(), to_build=frozenset(to_build))
        view = planning_view(unfiltered_draft.store, access)
        draft = Draft(view, unfiltered_draft.now_unix_ms, unfiltered_draft.new_id)
        draft.jumped_unix_ms = unfiltered_draft.jumped_unix_ms
        value = plan(draft)
        builder = draft.builder()
        check_writes(unfiltered_draft.store, access, builder.changes(unfiltered_draft.store.get))
        return builder, value
