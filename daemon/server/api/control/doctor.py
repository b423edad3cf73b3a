"""Implements the control API's methods for diagnostics (`fairway doctor`), network path traces and metrics."""

from __future__ import annotations

import grpc

from daemon.access.call import Call
from daemon.monitoring.doctor.agent import DoctorAgent
from daemon.monitoring.doctor.cluster_check import HOST_S_MAX, ClusterCheck, ServiceFindings, describe_no_answer
from daemon.monitoring.doctor.trace.tracer import PathTracer
from daemon.node.errors import Kind, Refused
from daemon.state import lookup
from proto import doctor_pb2 as messages
from proto.process.grpc_trio import call as answered


class ControlDoctor:
    """Runs on any voter, with or without a quorum."""

    def __init__(self, local_doctor: DoctorAgent, service_findings: ServiceFindings) -> None:
        self._local_doctor = local_doctor
        self._service_findings = service_findings

    async def doctor(self, request: messages.DoctorRequest, call: Call) -> messages.DoctorReply:
        return await ClusterCheck(call, self._local_doctor, self._service_findings).ask(request.hosts_max)

    async def trace_path(self, request: messages.TracePathRequest, call: Call) -> messages.TracePathReply:
        return await PathTracer(call, self._local_doctor, call.access.sees_hosts).trace(request)

    async def read_metrics(self, request: messages.ReadMetricsRequest, call: Call) -> messages.ReadMetricsReply:
        if not request.node:
            return await self._local_doctor.read_metrics()
        node = lookup.find_node(call.store, request.node)
        if node.meta.id == call.identity.node_id:
            return await self._local_doctor.read_metrics()
        stub = call.peers.host(node.meta.id, node.address, node.api_port)
        try:
            return await answered(stub.ReadMetrics(messages.ReadMetricsRequest(), timeout=HOST_S_MAX))  # type: ignore[arg-type]
        except grpc.aio.AioRpcError as error:
            raise Refused(
                f"read the metrics of {node.meta.name}: the host {describe_no_answer(node, error)}", Kind.UNAVAILABLE
            ) from error
