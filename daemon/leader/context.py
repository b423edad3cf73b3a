"""Gives a voter's API handlers access to the Raft store, the current leadership and the other hosts.

A *silent* host is one whose daemon has stopped reporting, but which does not count as down yet.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import grpc
import trio

from daemon.agent.session.leader_search import Leader
from daemon.leader.leadership import Leadership, Term
from daemon.node.config.sections import Config
from daemon.node.errors import Kind, NotLeading, Refused
from daemon.node.identity.identity import Identity
from daemon.node.rpc.errors import NO_LEADER, ONLY_VOTER_SLOW
from daemon.node.rpc.peers import Peers
from daemon.node.rpc.relay import host_method, relay
from daemon.node.rpc.service import Receive, Send
from proto import objects_pb2 as objects
from proto.host_pb2 import RaftMember, ReadRaftRequest
from proto.host_pb2_grpc import HostStub
from proto.process.grpc_trio import call
from proto.rules.callers import rule_of
from raft.errors import NotServed
from raft.member import Member
from raft.store import Store

READ_TIMEOUT_S = 5.0
CATCH_UP_S_MAX = 2.0
SILENT_S_MAX = 8.0  # how long to wait for a silent host, whose daemon may be restarting or stalled


@dataclass(frozen=True)
class VoterContext:
    """Holds the services of a host that takes part in consensus."""

    config: Config
    identity: Identity
    member: Member
    leadership: Leadership
    peers: Peers
    leader: Callable[[], Leader | None]
    under_experiment: set[str] = field(default_factory=set)  # ids of the services in a chaos experiment
    pull_failures: dict[tuple[str, str], str] = field(default_factory=dict)  # the last ones, by tenant and image

    @property
    def store(self) -> Store:
        return self.member.store

    @property
    def has_vote(self) -> bool:
        return self.identity.node_id in self.member.status().voters

    def leading(self) -> Term:
        """Returns the current term. Raises Refused if this host is not the leader."""
        current = self.leadership.current
        if current is None:
            raise NotLeading(self.why_no_leader())
        return current

    async def serve_own_session(self, receive: Receive, send: Send) -> None:
        """Serves the session (the stream of reports and instructions) between the leader and its own host. Raises
        Refused."""
        await self.leading().sessions.serve(self.identity.node_id, receive, send)

    async def current_store(self) -> Store:
        """Returns the store once it holds everything committed before this call. Raises Refused without a quorum."""
        try:
            await self.member.read_barrier(READ_TIMEOUT_S)
        except NotServed as error:
            raise NotLeading(self.why_no_leader()) from error
        return self.store

    def why_no_leader(self) -> str:
        status = self.member.status()
        return ONLY_VOTER_SLOW if set(status.voters) == {self.identity.node_id} and not status.error else NO_LEADER

    async def is_up_to_date(self) -> bool:
        """Returns whether `store` holds everything committed before this call, so that a follower can answer. Raises
        Refused if this host is the leader and no quorum confirms it."""
        if self.leadership.current is not None:
            await self.current_store()
            return True
        leader = self.leader()
        local_node_id = self.identity.node_id
        if leader is None or leader.node_id == local_node_id or not self.has_vote:
            return False
        stub = self.peers.host(leader.node_id, leader.address, leader.api_port)
        with trio.move_on_after(CATCH_UP_S_MAX):
            try:
                leader_status: RaftMember = await call(stub.ReadRaft(ReadRaftRequest()))  # type: ignore[arg-type]
            except grpc.aio.AioRpcError:
                return False
            if leader_status.role != "leader" or not leader_status.quorum:
                return False
            await self.store.changed(leader_status.applied_revision - 1)
            return True
        return False

    def node_name(self, node_id: str) -> str:
        """Returns the node's name, or the id if there is no such node."""
        node = self.store.get(objects.Node, node_id)
        return node.meta.name if node is not None else node_id

    def node(self, node_id: str) -> objects.Node:
        """Returns the node to ask about one of its tasks. Raises Refused if it is unknown or not ready."""
        node = self.store.get(objects.Node, node_id)
        if node is None:
            raise Refused("the task has no host", Kind.NOT_POSSIBLE)
        if node.state != objects.NODE_STATE_READY:
            state_text = "silent" if node.state == objects.NODE_STATE_SILENT else "down"
            raise Refused(f"host {node.meta.name} is {state_text}; it cannot be asked", Kind.UNAVAILABLE)
        return node

    async def forward_to(
        self, node_id: str, method: str, request: Any, send: Send | None = None, **options: Any
    ) -> Any:
        """Calls a method of the host-to-host service of a task's node, as `relay` does. A call without a timeout waits
        for a node that is silent. Raises Refused, AioRpcError."""
        if "timeout" not in options:
            await self._wait_while_silent(node_id)
        node = self.node(node_id)
        channel = self.peers.channel(node.meta.id, node.address, node.api_port)
        # A mutating call cannot be retried, so a harmless read goes first to detect a dead connection. The read also
        # waits for a reconnect: between two attempts to connect, as after the host's restart, any call would fail at
        # once.
        if rule_of(host_method(method).path).mutates or channel.get_state() != grpc.ChannelConnectivity.READY:
            with contextlib.suppress(grpc.aio.AioRpcError):
                wait_s = self.peers.reconnect_s_max(node.meta.id, node.address)
                read = self.host(node).ReadRaft(ReadRaftRequest(), timeout=wait_s, wait_for_ready=True)
                await call(read)  # type: ignore[arg-type]
        return await relay(channel, host_method(method), request, send, **options)

    async def _wait_while_silent(self, node_id: str) -> None:
        with trio.move_on_after(SILENT_S_MAX):
            while (node := self.store.get(objects.Node, node_id)) and node.state == objects.NODE_STATE_SILENT:
                await self.store.changed(self.store.revision)

    def host(self, node: objects.Node) -> HostStub:
        """Returns a stub for the node's host-to-host service."""
        return self.peers.host(node.meta.id, node.address, node.api_port)


def require_voter(voter: VoterContext | None) -> VoterContext:
    """Raises Refused on a worker."""
    if voter is None:
        raise Refused("this host takes no part in consensus and never leads", Kind.NOT_POSSIBLE)
    return voter
