"""Implements the control API's method that promotes a worker to a voter."""

from __future__ import annotations

import grpc

from daemon.access.call import Call
from daemon.operations.promotion.plan import plan_promote, progress
from daemon.state.lookup import find_node
from proto.host_pb2 import RaftMember, ReadRaftRequest
from proto.objects_pb2 import Node
from proto.process import grpc_trio
from proto.promotion_pb2 import PromoteNodeReply, PromoteNodeRequest

CALL_S_MAX = 2.0


class ControlPromotion:
    """Runs on the leader."""

    async def promote_node(self, request: PromoteNodeRequest, call: Call) -> PromoteNodeReply:
        if not request.status_only:
            await call.commit(lambda draft: plan_promote(draft, request))
        answer = await _raft_status(call, find_node(call.store, request.node))
        store = await call.current_store()
        node = find_node(store, request.node)
        voters = call.member.status().voters
        controller = call.leading().voters
        # Each time the host tries to start as a voter, its Raft log is empty.
        if answer is not None and not answer.applied_revision:
            controller.send_log_again(node.meta.id)
        return progress(store, node, answer, voters, controller.next_step(), controller.is_behind(node.meta.id))


async def _raft_status(call: Call, node: Node) -> RaftMember | None:
    try:
        return await grpc_trio.call(call.host(node).ReadRaft(ReadRaftRequest(), timeout=CALL_S_MAX))  # type: ignore[arg-type]
    except grpc.aio.AioRpcError:
        return None
