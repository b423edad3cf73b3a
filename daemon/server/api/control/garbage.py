"""Implements the control API's methods for the hosts' disk usage and garbage collection.

In a reply, `silent` lists the hosts that did not answer or failed, each with its error.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from daemon.access.call import Call
from daemon.node.rpc.fan_out import ask_each
from daemon.state import lookup
from proto import garbage_pb2 as messages
from proto import objects_pb2 as objects
from proto.host_pb2_grpc import HostStub
from proto.process.grpc_trio import call as answered
from spec.formatting import in_tenant

SPACE_S_MAX = 20.0
COLLECT_S_MAX = 300.0


class ControlGarbage:
    """Runs on the leader."""

    async def read_space(self, request: messages.ReadSpaceRequest, call: Call) -> messages.ReadSpaceReply:
        host_request = messages.ReadSpaceRequest(items=request.items)
        hosts, host_errors = await self._call_hosts(
            call, request.nodes, lambda stub: stub.ReadSpace(host_request, timeout=SPACE_S_MAX)
        )
        for item in (item for host in hosts for item in host.items if item.kind == "volume"):
            if (volume := call.store.get(objects.Volume, item.id)) is not None:  # hosts do not know a folder's tenant
                item.name = in_tenant(item.name, volume.meta.tenant)
        return messages.ReadSpaceReply(hosts=hosts, silent=host_errors)

    async def collect_garbage(
        self, request: messages.CollectGarbageRequest, call: Call
    ) -> messages.CollectGarbageReply:
        await call.audit()
        host_request = messages.CollectGarbageRequest(
            plan_only=request.plan_only, logs=request.logs, volumes=request.volumes
        )
        hosts, host_errors = await self._call_hosts(
            call, request.nodes, lambda stub: stub.CollectGarbage(host_request, timeout=COLLECT_S_MAX)
        )
        return messages.CollectGarbageReply(hosts=hosts, silent=host_errors)

    async def _call_hosts(
        self, call: Call, names: Sequence[str], start_rpc: Callable[[HostStub], Any]
    ) -> tuple[list[Any], list[str]]:
        """Returns the hosts' replies, and an error for each that failed. Raises Refused for an unknown host name."""
        store = await call.current_store()
        nodes = [lookup.find_node(store, name) for name in names] or list(store.table(objects.Node))
        answers: list[Any] = []
        host_errors: list[str] = []

        async def call_host(node: objects.Node) -> None:
            try:
                answer = await answered(start_rpc(call.host(call.node(node.meta.id))))
                answer.node = node.meta.name
                answers.append(answer)
            except Exception as error:
                details = getattr(error, "details", None)  # gRPC errors have it
                message = (details() if callable(details) else "") or str(error)
                host_errors.append(f"{node.meta.name}: {message}")

        await ask_each({node.meta.id: node for node in nodes}.values(), call_host)
        return sorted(answers, key=lambda answer: answer.node), sorted(host_errors)
