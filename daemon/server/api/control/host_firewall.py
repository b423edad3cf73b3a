"""Implements the control API's method that makes published ports obey the hosts' firewalls."""

from __future__ import annotations

import grpc
import trio

from daemon.access.call import Call
from daemon.monitoring.doctor.cluster_check import HOST_S_MAX
from daemon.node.errors import Refused
from daemon.node.identity.authority import cluster_of
from daemon.state.draft import Draft
from daemon.state.level import require_level
from proto.doctor_pb2 import ExamineReply, ExamineRequest
from proto.host_firewall_pb2 import SetHostFirewallReply, SetHostFirewallRequest
from proto.objects_pb2 import Node
from proto.process.grpc_trio import call as answered
from proto.rules.levels import HOST_FIREWALL_LEVEL
from spec.formatting import names_text

HOSTS_ASKED_MAX = 20  # `doctor` asks the others
PORTS_SHOWN_MAX = 20


class ControlHostFirewall:
    """Runs on the leader."""

    async def set_host_firewall(self, request: SetHostFirewallRequest, call: Call) -> SetHostFirewallReply:
        def plan(draft: Draft) -> None:
            cluster = cluster_of(draft.store)
            if request.obey != cluster.network.obeys_firewall:
                require_level(draft.store, HOST_FIREWALL_LEVEL, "published ports that obey the firewall")
                draft.edit(cluster).network.obeys_firewall = request.obey

        await call.commit(plan)
        reply = SetHostFirewallReply(obeys=request.obey)
        nodes = [node for node in (await call.current_store()).table(Node) if node.description.has_firewall]
        async with trio.open_nursery() as nursery:
            for node in sorted(nodes, key=lambda node: node.meta.name)[: HOSTS_ASKED_MAX * request.obey]:
                nursery.start_soon(_warn_of_closed_ports, call, node, reply)
        reply.warnings.sort()
        return reply


async def _warn_of_closed_ports(call: Call, node: Node, reply: SetHostFirewallReply) -> None:
    try:
        examined: ExamineReply = await answered(call.host(node).Examine(ExamineRequest(), timeout=HOST_S_MAX))  # type: ignore[arg-type]
    except (Refused, grpc.aio.AioRpcError):
        reply.warnings.append(f"{node.meta.name} does not say which published ports its firewall closes")
        return
    if examined.closed_ports:
        reply.warnings.append(
            f"the firewall of {node.meta.name} closes {names_text(examined.closed_ports, 'ports', PORTS_SHOWN_MAX)} to "
            "outside clients. Open what they need, or undo this with `fairway network firewall bypass`"
        )
