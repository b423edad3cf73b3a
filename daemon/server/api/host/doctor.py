"""Reports this host's diagnostics and metrics to the voter that asks, as for `fairway doctor`."""

from __future__ import annotations

from daemon.monitoring.doctor.agent import DoctorAgent
from daemon.node.rpc.caller import Caller
from proto import doctor_pb2 as doctor
from proto import host_pb2 as host


class DoctorApi:
    def __init__(self, doctor: DoctorAgent) -> None:
        self._doctor = doctor

    async def examine(self, _request: doctor.ExamineRequest, caller: Caller) -> doctor.ExamineReply:
        return await self._doctor.examine()

    async def observe_path(self, request: doctor.ObservePathRequest, caller: Caller) -> doctor.PathObservation:
        return await self._doctor.observe_path(request)

    async def read_policy_counts(
        self, _request: host.ReadPolicyCountsRequest, caller: Caller
    ) -> host.ReadPolicyCountsReply:
        return await self._doctor.read_policy_counts()

    async def read_metrics(self, _request: doctor.ReadMetricsRequest, caller: Caller) -> doctor.ReadMetricsReply:
        return await self._doctor.read_metrics()
