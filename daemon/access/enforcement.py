"""Makes a loss of rights take effect within seconds.

It ends open streams, and refuses accounts on a voter that cannot tell whether they were revoked. Operators are exempt
from the latter: they are admins whose certificates were issued by the root user on a voter, and need no account.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from typing import Any

import trio

from daemon.access.call import Call
from daemon.access.revocation_cache import RevocationCache
from daemon.access.rights import Rights, rights_of
from daemon.leader.context import VoterContext
from daemon.node.errors import Kind, NotLeading, Refused
from daemon.node.identity.certificates import PeerIdentity
from proto.accounts_pb2 import Account
from proto.process import clock
from proto.rules.callers import ServedBy

STALE_S_MAX = 4.5  # how stale the store may get before accounts' streams are ended; outlasts an election
ADMITTING_STALE_S_MAX = 1.0  # how stale the store may be when an account's call begins
CONFIRM_S_MAX = 1.0  # timeout for confirming with the leader that the store is up to date
POLL_INTERVAL_S = 0.25

LEADER_UNREACHABLE = (
    "this host has lost touch with the cluster's leader and cannot check your rights; try again, or use another voter"
)


@dataclass(eq=False)
class _Stream:
    call: Call
    rights: Rights  # as they were last checked
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    refusal: Refused | None = None


class Enforcement:
    def __init__(self, voter: VoterContext, revocations: RevocationCache) -> None:
        self._voter = voter
        self._revocations = revocations
        self._streams: dict[_Stream, None] = {}
        self._stream_opened = trio.Event()
        self._confirm_lock = trio.Lock()
        self._confirmed_s = -math.inf  # the store holds every change that was committed before this time

    @contextlib.asynccontextmanager
    async def around(self, call: Call, _request: Any) -> AsyncIterator[None]:
        """Wraps a call, as an interceptor. Refuses a revoked caller, and registers a stream for later checks."""
        if (peer := call.caller.peer) is None:
            yield
            return
        self._revocations.check(peer)
        if call.caller.has_account and (call.method.is_stream or not self._is_admin(peer)):
            with trio.move_on_after(2 * CONFIRM_S_MAX):
                await self._confirm_store_is_current(0 if _may_lack_grant(call) else ADMITTING_STALE_S_MAX)
            if trio.current_time() > self._confirmed_s + ADMITTING_STALE_S_MAX + CONFIRM_S_MAX:
                may_forward = call.method.rule.served_by is not ServedBy.ANY_VOTER
                raise NotLeading(LEADER_UNREACHABLE) if may_forward else Refused(LEADER_UNREACHABLE, Kind.UNAVAILABLE)
        if not call.method.is_stream:
            yield  # the writer checks the rights again for each change
            return
        stream = _Stream(call, call.access.rights)
        self._set_deadline(stream)
        self._streams[stream] = None
        self._stream_opened.set()
        try:
            with stream.scope:
                yield
        finally:
            del self._streams[stream]
        if stream.scope.cancelled_caught:
            raise stream.refusal or Refused(LEADER_UNREACHABLE, Kind.UNAVAILABLE)

    async def run(self) -> None:
        while True:
            if not self._streams:
                self._stream_opened = trio.Event()
                await self._stream_opened.wait()
            await trio.sleep(POLL_INTERVAL_S)
            if any(stream.call.caller.has_account for stream in self._streams):
                await self._confirm_store_is_current(POLL_INTERVAL_S)
            for stream in self._streams:
                try:
                    self._check(stream)
                except Refused as refusal:
                    stream.refusal = refusal
                    stream.scope.cancel()
                self._set_deadline(stream)

    def _is_admin(self, peer: PeerIdentity) -> bool:
        """Returns whether the peer is an admin, who must be able to examine a cluster that has no majority."""
        account = self._voter.store.get(Account, peer.name)
        return account is not None and Rights("", tuple(account.grants)).is_admin

    async def _confirm_store_is_current(self, stale_s_max: float) -> None:
        requested_s = trio.current_time()
        async with self._confirm_lock:
            if self._confirmed_s >= requested_s - stale_s_max:
                return
            started_s = trio.current_time()
            with trio.move_on_after(CONFIRM_S_MAX), contextlib.suppress(Refused):
                if await self._voter.is_up_to_date():
                    self._confirmed_s = started_s

    def _set_deadline(self, stream: _Stream) -> None:
        """Makes an account's stream end once the store is stale. Operators' streams survive the loss of the leader."""
        stream.scope.deadline = self._confirmed_s + STALE_S_MAX if stream.call.caller.has_account else math.inf

    def _check(self, stream: _Stream) -> None:
        call = stream.call
        initial_access = stream.call.access
        rights = rights_of(self._voter.store, call.caller.peer, clock.unix_ms())
        if rights == stream.rights:
            return
        call.access_now()
        # The stream reads through a view that was made for the rights that it began with.
        grants_in_use = [
            grant for grant in initial_access.rights.grants if not grant.tenant or initial_access.reaches(grant.tenant)
        ]
        if not all(map(rights.covers, grants_in_use)):
            raise Refused(f"the rights of {rights.actor} were reduced; try again", Kind.UNAVAILABLE)
        stream.rights = rights


def _may_lack_grant(call: Call) -> bool:
    """Returns whether this follower would refuse the call, perhaps only because it lacks a new account or grant."""
    if call.leadership.current is None:
        try:
            call.access_now()
        except Refused:
            return True
    return False
