"""Answers diagnostic requests about this host: examinations, path observations and metrics."""

from __future__ import annotations

from collections.abc import Callable, Mapping

import trio

from daemon.agent.reports import Reports
from daemon.monitoring.doctor.host_check import HostCheck
from daemon.monitoring.doctor.host_context import HostContext
from daemon.monitoring.doctor.prober import Prober
from daemon.node.errors import Kind, Refused
from daemon.node.metrics import Registry
from net.errors import NetworkError
from proto import objects_pb2 as objects
from proto.doctor_pb2 import ExamineReply, ObservePathRequest, PathObservation, ReadMetricsReply
from proto.host_pb2 import ReadPolicyCountsReply
from proto.process.sockets import Sockets

AT_ONCE_MAX = 4  # concurrent examinations and path observations; each takes a thread and some CPU


class DoctorAgent:
    """Runs the diagnostics of a host that belongs to a cluster."""

    def __init__(
        self,
        host: HostContext,
        sockets: Sockets,
        reports: Reports,
        metrics: Registry,
        cleanup_advice: Callable[[], Mapping[int, str]],
    ) -> None:
        """`cleanup_advice` returns advice on freeing space on a full file system, by device."""
        self._metrics = metrics
        self._network = host.network
        self._prober = Prober(host.network, sockets, reports, metrics)
        self._view = host.view
        self._host_check = HostCheck(host.system, host, self._prober.failing, cleanup_advice)
        self._limiter = trio.CapacityLimiter(AT_ONCE_MAX)

    async def run(self) -> None:
        """Probes other hosts until cancelled."""
        await self._prober.run()

    def known_nodes(self) -> list[objects.Node]:
        """Returns all nodes of the cluster, as last reported to this host."""
        return self._view.nodes

    async def examine(self) -> ExamineReply:
        async with self._limiter:
            return await self._host_check.examine()

    async def observe_path(self, request: ObservePathRequest) -> PathObservation:
        """Inspects this host's part of a network path, for `fairway network trace`.

        Raises Refused if the host has not received its network configuration yet.
        """
        async with self._limiter:
            try:
                return await self._network.observe_path(request)
            except NetworkError as error:
                raise Refused(str(error), Kind.UNAVAILABLE) from error

    async def read_policy_counts(self) -> ReadPolicyCountsReply:
        """Returns the policies' packet counters. Raises Refused if the kernel does not provide them."""
        try:
            return await self._network.policy_counts()
        except NetworkError as error:
            raise Refused(str(error), Kind.UNAVAILABLE) from error

    async def read_metrics(self) -> ReadMetricsReply:
        return ReadMetricsReply(text=await self._metrics.read())
