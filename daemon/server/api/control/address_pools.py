"""Implements the control API's method that grows the address pools.

The pools are the CIDR ranges from which the cluster assigns its internal IP addresses.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import Any

import grpc

from daemon.access.call import Call
from daemon.node.rpc.fan_out import ask_each
from daemon.workloads.commands.address_pools import grown, plan_grow_pools
from proto import objects_pb2 as objects
from proto.address_pools_pb2 import GrowPoolsReply, GrowPoolsRequest, ReadHostRoutesRequest
from proto.nodes_pb2 import HostRoute
from proto.process import grpc_trio

ANSWER_S_MAX = 5.0


class ControlAddressPools:
    """Runs on the leader."""

    async def grow_pools(self, request: GrowPoolsRequest, call: Call) -> GrowPoolsReply:
        store = await call.current_store()
        routes_by_node: dict[str, Sequence[HostRoute]] = {}

        async def read_routes(node: objects.Node) -> None:
            with contextlib.suppress(grpc.aio.AioRpcError):
                async with call.peers.temporary_host(node.meta.id, node.address, node.api_port) as stub:
                    rpc: Any = stub.ReadHostRoutes(ReadHostRoutesRequest(), timeout=ANSWER_S_MAX)
                    routes_by_node[node.meta.id] = (await grpc_trio.call(rpc)).routes

        if grown(store, request) != next(iter(store.table(objects.Cluster))):
            await ask_each(
                [node for node in store.table(objects.Node) if node.state == objects.NODE_STATE_READY], read_routes
            )
        return await call.commit(lambda draft: plan_grow_pools(draft, request, routes_by_node))
