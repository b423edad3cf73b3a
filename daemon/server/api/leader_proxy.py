"""Forwards operators' calls from any voter to the leader.

Messages are relayed without parsing. The leader trusts the operator name that a voter forwards, because only a host of
this cluster can call it with a node's certificate.

A leader that freezes keeps its connections open. A call to it is abandoned once another host leads, and retried there
if that is safe. A call that is not safe to repeat is sent only once a leader answers. It is retried on the next leader
only if the first leader says that it did nothing.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import grpc
import trio

from daemon.agent.session.leader_search import Leader
from daemon.node.errors import Kind, Refused
from daemon.node.rpc.caller import BEHALF_KEY, CALLER_KEY, ORIGIN_KEY, Caller, forwarded_actor
from daemon.node.rpc.errors import NO_LEADER, refusal_code
from daemon.node.rpc.peers import Peers
from daemon.node.rpc.relay import relay
from daemon.node.rpc.service import Context, Method, Receive, Send
from proto.host_pb2 import FindLeaderReply, FindLeaderRequest
from proto.process.grpc_trio import call
from proto.rules.metadata import REGION, TENANT

CALL_TIMEOUT_S = 60.0
ELECTION_S_MAX = 4.5  # longest election while a majority is up; the first round may end in a split vote
POLL_INTERVAL_S = 0.05
WATCH_S = 0.25  # between checks of who leads while a call is in progress
ANSWER_S_MAX = 2.0  # a healthy host answers within this time
_SUPERSEDED = "superseded"  # the code of a former leader's refusal: it did nothing, and knows who leads now
_NO_ANSWER_CODES = (grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.UNAVAILABLE)

OUTCOME_UNKNOWN = (
    "the host that led has stopped answering: whether this was done is not known. Look, and ask again if it was not"
)
STOPPED = "this host takes no part in the cluster's decisions: {fault}. Containers go on running"


class Forwarder:
    """Runs an operator's call locally if this host leads, and otherwise forwards it to the leader."""

    def __init__(
        self,
        leads: Callable[[], bool],
        leader: Callable[[], Leader | None],
        fault: Callable[[], str],
        peers: Peers,
        node_id: str,
        why_no_leader: Callable[[], str] = lambda: NO_LEADER,
    ) -> None:
        """`fault` returns why this host takes no part in consensus, or "" if it does."""
        self._leads = leads
        self._fault = fault
        self._why_no_leader = why_no_leader
        self._leader = leader
        self._peers = peers
        self._node_id = node_id
        self._leaderless_since_s: float | None = None  # since when no leader is known

    def leader_heard(self) -> None:
        """Resets the leaderless timer, so that the next outage is timed separately even if no call comes between."""
        self._leaderless_since_s = None

    async def redirect(
        self, method: Method, caller: Caller, context: Context, receive: Receive, send: Send, request: Any
    ) -> bool:
        """Forwards a call, or returns False to run it here.

        Raises Refused if there is no leader, or the AioRpcError of the forwarded call.
        """
        failed_s: float | None = None  # when the first attempt failed
        wait_until_s = trio.current_time() + ELECTION_S_MAX
        while (leader := await self._awaited_leader(_was_forwarded(context))) is not None:
            not_repeatable = not method.is_repeatable(request)
            if not_repeatable and trio.current_time() < wait_until_s and not await self._still_leads(leader):
                await trio.sleep(POLL_INTERVAL_S)
                continue
            work = partial(self._forward, leader, method, caller, context, receive, send, request)
            try:
                if await self._run_unless_frozen(leader, work, needs_leader=caller.has_account):
                    return True
                if not_repeatable:
                    raise Refused(OUTCOME_UNKNOWN, Kind.UNAVAILABLE)
            except grpc.aio.AioRpcError as error:
                failed_s = trio.current_time() if failed_s is None else failed_s
                timed_out = trio.current_time() > failed_s + ELECTION_S_MAX and not self._is_superseded(leader)
                if error.code() != grpc.StatusCode.UNAVAILABLE:
                    raise
                if refusal_code(error) == _SUPERSEDED:
                    if timed_out or method.is_stream:
                        raise Refused(NO_LEADER, Kind.UNAVAILABLE) from None
                elif timed_out or not_repeatable:
                    if await self._answers(leader):
                        raise
                    raise Refused(OUTCOME_UNKNOWN, Kind.UNAVAILABLE) from None
                await trio.sleep(POLL_INTERVAL_S)
        return False

    async def _run_unless_frozen(self, leader: Leader, work: Callable[[], Awaitable[None]], needs_leader: bool) -> bool:
        """Runs `work` and returns whether it finished.

        It abandons `work` if `leader` is frozen and another host leads. With `needs_leader`, it also does so if
        `leader` is frozen and this host knows no leader.
        """
        failure: Exception | None = None
        is_finished = False
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._cancel_if_frozen, leader, nursery.cancel_scope, needs_leader)
            try:
                await work()
            except Exception as error:
                failure = error
            is_finished = True
            nursery.cancel_scope.cancel()
        if failure is not None:
            raise failure
        return is_finished

    async def _cancel_if_frozen(self, leader: Leader, scope: trio.CancelScope, needs_leader: bool) -> None:
        while True:
            await trio.sleep(WATCH_S)
            has_no_leader = needs_leader and self._leader() is None
            if (has_no_leader or self._is_superseded(leader)) and not await self._answers(leader):
                scope.cancel()
                return

    def _is_superseded(self, leader: Leader) -> bool:
        current_leader = self._leader()
        return self._leads() or (current_leader is not None and current_leader.node_id != leader.node_id)

    async def _still_leads(self, leader: Leader) -> bool:
        """Asks the leader whether it still leads, since this host learns of a change only after a delay.

        If the leader answers with an error, this returns True, and the forwarded call reports the error.
        """
        try:
            return (await self._ask_who_leads(leader)).node_id == leader.node_id
        except grpc.aio.AioRpcError as error:
            return error.code() not in _NO_ANSWER_CODES

    async def _ask_who_leads(self, leader: Leader) -> FindLeaderReply:
        stub = self._peers.host(leader.node_id, leader.address, leader.api_port)
        return await call(stub.FindLeader(FindLeaderRequest(), timeout=ANSWER_S_MAX))  # type: ignore[arg-type]

    async def _answers(self, leader: Leader) -> bool:
        try:
            await self._ask_who_leads(leader)
        except grpc.aio.AioRpcError as error:
            return error.code() not in _NO_ANSWER_CODES
        return True

    async def _forward(
        self,
        leader: Leader,
        method: Method,
        caller: Caller,
        context: Context,
        receive: Receive,
        send: Send,
        request: Any,
    ) -> None:
        channel = self._peers.channel(leader.node_id, leader.address, leader.api_port)
        streams_in = method.descriptor.client_streaming
        streams_out = method.descriptor.server_streaming
        timeout_s = context.time_remaining()
        if timeout_s is None and not streams_in and not streams_out:
            timeout_s = CALL_TIMEOUT_S
        reply = await relay(
            channel,
            method,
            receive if streams_in else request,
            send if streams_out else None,
            metadata=_metadata(caller),
            timeout=timeout_s,
        )
        if reply is not None:
            await send(reply)

    async def _awaited_leader(self, was_forwarded: bool) -> Leader | None:
        """Returns the leader, or None for this host. Raises Refused if none is elected in time.

        `was_forwarded` means that another host has forwarded the call, so it must not be forwarded again.
        """
        while True:
            if self._leads():
                self._leaderless_since_s = None
                return None
            leader = self._leader()
            fault = self._fault()
            now_s = trio.current_time()
            if leader is not None and leader.node_id != self._node_id:
                self._leaderless_since_s = None
                if was_forwarded:
                    raise Refused(NO_LEADER, Kind.UNAVAILABLE, _SUPERSEDED)
                return leader
            if self._leaderless_since_s is None:
                self._leaderless_since_s = now_s
            if fault or now_s >= self._leaderless_since_s + ELECTION_S_MAX:
                raise Refused(STOPPED.format(fault=fault) if fault else self._why_no_leader(), Kind.UNAVAILABLE)
            await trio.sleep(POLL_INTERVAL_S)


def _metadata(caller: Caller) -> tuple[tuple[str, str], ...]:
    region_headers = (REGION, caller.region), (BEHALF_KEY, caller.peer.on_behalf if caller.peer is not None else "")
    headers = (CALLER_KEY, caller.actor), (TENANT, caller.tenant), (ORIGIN_KEY, caller.origin)
    return *headers, *(header for header in region_headers if header[1])


def _was_forwarded(context: Context) -> bool:
    return bool(forwarded_actor(context))
