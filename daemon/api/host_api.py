"""What hosts ask of each other: sessions, leadership, certificates, blobs, logs, processes."""

from __future__ import annotations

import ipaddress
from collections.abc import Callable
from dataclasses import dataclass, field

import trio

from daemon.agent.attachments import Attachments
from daemon.agent.debug_containers import DebugContainers
from daemon.agent.image_agent import ImageAgent
from daemon.agent.session.connection import Leader
from daemon.api.attaching import serve_attach, serve_visit
from daemon.api.control.cluster import remove_node
from daemon.api.debugging import serve_debug
from daemon.api.executing import serve_exec
from daemon.api.host_task_access import HostHands, StopTask
from daemon.api.task_file_contents import read_contents
from daemon.chaos.on_host import HostFaults
from daemon.clock import now_unix_ms
from daemon.context import VoterContext
from daemon.doctor.host_doctor import HostDoctor
from daemon.doctor.raft_status import own_part
from daemon.errors import Kind, Refused
from daemon.garbage.collector import Collector
from daemon.host.view import HostView
from daemon.identity.renewal_plan import sign_renewal
from daemon.ingress.given_secrets import give_secrets
from daemon.ingress.traffic import Traffic
from daemon.maintenance.on_host import HostMaintenance
from daemon.pulling.blob_sending import BlobSending
from daemon.rpc.caller import Caller, require_node
from daemon.rpc.service import Receive, Send
from daemon.runtime_failures import refused
from daemon.state.tasks import ended
from daemon.volumes.importing import VolumeImports
from daemon.volumes.serving import VolumeServing
from proto import control_pb2 as control
from proto import doctor_pb2 as doctor
from proto import host_pb2 as host
from proto import http_pb2 as http
from proto import leaving_pb2 as leaving
from proto import maintenance_pb2 as maintenance
from proto import shipped_pb2 as shipped
from proto import storage_pb2 as storage
from proto import volume_data_pb2 as volume_data
from proto.chaos_pb2 import HoldFaultRequest
from runtime.errors import NotFound
from runtime.logs.choice import LogChoice
from runtime.logs.logs import LogLines
from runtime.runtime import Runtime
from storage.errors import StorageFailure
from storage.following import KEPT_TOLD_MAX
from storage.volumes import LocalVolumes

LOG_LINES_MAX = 500  # in one message
LOG_BYTES_MAX = 64 << 10  # the same, and one line
LOG_LOOK_S = 0.1
TASK_NEWS_S_MAX = 5.0  # who asks may have heard of a task before its host
_STREAMS = {host.LOG_STREAM_BOTH: "", host.LOG_STREAM_STDOUT: "stdout", host.LOG_STREAM_STDERR: "stderr"}


@dataclass(frozen=True)
class HostServices:
    """What a host offers to the others."""

    runtime: Runtime
    view: HostView
    leader: Callable[[], Leader | None]
    leader_moved: Callable[[Leader], None]
    voter: VoterContext | None  # None on a host without a part in consensus
    doctor: HostDoctor
    stop_task: StopTask
    blobs: BlobSending
    garbage: Collector | None = None
    attachments: Attachments = field(default_factory=Attachments)
    debugging: DebugContainers | None = None
    volume_imports: VolumeImports | None = None
    volume_serving: VolumeServing | None = None
    faults: HostFaults | None = None
    volumes: LocalVolumes | None = None
    maintenance: HostMaintenance | None = None
    traffic: Traffic | None = None
    images: ImageAgent | None = None


class HostApi(HostHands):
    """The Host service."""

    def __init__(self, services: HostServices) -> None:
        super().__init__(services.runtime, services.stop_task)
        self._services = services

    async def session(self, receive: Receive, caller: Caller, send: Send) -> None:
        node_id = require_node(caller)
        await self._voter().leading().sessions.serve(node_id, receive, send)

    async def find_leader(self, _request: host.FindLeaderRequest, caller: Caller) -> host.FindLeaderReply:
        node_id = require_node(caller)
        voter = self._services.voter
        if voter is not None and voter.leadership.current is not None:
            voter.leadership.current.sessions.require_member(node_id)
        leader = self._services.leader()
        if leader is None:
            return host.FindLeaderReply()
        return host.FindLeaderReply(node_id=leader.node_id, address=leader.address, api_port=leader.api_port)

    async def leader_moved(self, request: host.LeaderMovedRequest, caller: Caller) -> host.LeaderMovedReply:
        node_id = require_node(caller)
        try:
            address = str(ipaddress.ip_address(request.address))
        except ValueError as error:
            raise Refused(f"the leader's new address: {error}", Kind.INVALID) from error
        self._services.leader_moved(Leader(node_id, address, request.api_port))
        return host.LeaderMovedReply()

    async def renew_certificate(
        self, request: host.RenewCertificateRequest, caller: Caller
    ) -> host.RenewCertificateReply:
        node_id = require_node(caller)
        voter = self._voter()
        leading = voter.leading()

        renewed, _ = await leading.writer.commit(
            lambda store, now, _id: sign_renewal(store, voter.identity.cluster_key, node_id, request.request_pem, now),
            caller.actor,
        )
        return renewed

    async def leave_cluster(self, request: leaving.LeaveRequest, caller: Caller) -> leaving.LeaveReply:
        node_id = require_node(caller)
        asked = control.RemoveNodeRequest(node=node_id, force=request.force)
        return leaving.LeaveReply(message=(await remove_node(self._voter(), asked, caller.actor)).message)

    async def read_blob(self, request: host.ReadBlobRequest, caller: Caller, send: Send) -> None:
        await self._services.blobs.send(request, require_node(caller), send)

    async def find_blobs(self, request: host.FindBlobsRequest, caller: Caller) -> host.FindBlobsReply:
        return await self._services.blobs.find(request, require_node(caller))

    async def take_layers(self, receive: Receive, caller: Caller) -> host.TakeLayersReply:
        assert self._services.images is not None
        await self._services.images.take_offered(require_node(caller), receive)
        return host.TakeLayersReply()

    async def hold_fault(self, request: HoldFaultRequest, caller: Caller, send: Send) -> None:
        assert self._services.faults is not None
        await self._services.faults.hold(request, send)

    async def import_volume(self, receive: Receive, caller: Caller) -> volume_data.ImportVolumeReply:
        first: volume_data.ImportVolumeRequest | None = await receive()
        if first is None or not first.HasField("start") or self._services.volume_imports is None:
            raise Refused("the first message of an import must contain the volume")

        async def archive() -> bytes | None:
            while True:
                message: volume_data.ImportVolumeRequest | None = await receive()
                if message is None or message.end or message.data:
                    return None if message is None else message.data

        return await self._services.volume_imports.run(first.start, archive)

    async def export_volume(self, request: storage.ExportVolumeRequest, caller: Caller, send: Send) -> None:
        await self._volumes().export(request, send)

    async def list_points(self, request: storage.CopyHeader, caller: Caller) -> storage.ListPointsReply:
        return await self._volumes().list_points(request, require_node(caller))

    async def write_copy(self, receive: Receive, caller: Caller) -> storage.WriteCopyReply:
        return await self._volumes().write_copy(receive, require_node(caller))

    async def renew_claims(self, request: storage.RenewClaimsRequest, caller: Caller) -> storage.RenewClaimsReply:
        voter, node_id = self._voter(), require_node(caller)
        voter.leading().leases.renew(node_id, request)  # a slow majority delays the answer, and must not end the claim
        await voter.current_store()
        return voter.leading().leases.renew(node_id, request)

    async def promise(self, request: storage.PromiseRequest, caller: Caller) -> storage.PromiseReply:
        return self._volumes().promise(request, require_node(caller))

    def _volumes(self) -> VolumeServing:
        assert self._services.volume_serving is not None
        return self._services.volume_serving

    async def read_log(self, request: host.ReadLogRequest, caller: Caller, send: Send) -> None:
        task = next((t for t in self._services.view.tasks if t.meta.id == request.task_id), None)
        name = task.meta.name if task is not None else request.task_id
        log = await self._log(request)
        chunk, size_bytes = host.LogChunk(task_id=request.task_id, task_name=name), 0
        async for line in log:
            chunk.lines.append(line)
            size_bytes += len(line.text)
            if len(chunk.lines) >= LOG_LINES_MAX or size_bytes >= LOG_BYTES_MAX or not log.more_at_hand:
                await send(chunk)
                chunk, size_bytes = host.LogChunk(task_id=request.task_id, task_name=name), 0

    async def _log(self, request: host.ReadLogRequest) -> LogLines:
        """A follower is often here before the container is made, or the host has heard of the task: it waits."""
        news_by = trio.current_time() + TASK_NEWS_S_MAX
        while True:
            try:
                return self._services.runtime.read_log(request.task_id, follow=request.follow, choice=_choice(request))
            except NotFound as error:
                task = next((t for t in self._services.view.tasks if t.meta.id == request.task_id), None)
                comes = trio.current_time() < news_by if task is None else not ended(task)
                if not request.follow or not comes:
                    raise refused(error) from error
            await trio.sleep(LOG_LOOK_S)

    async def exec(self, receive: Receive, caller: Caller, send: Send) -> None:
        first: host.ExecInput | None = await receive()
        if first is None or not first.HasField("start"):
            raise Refused("the first message of an exec must contain the command")
        services = self._services
        if first.start.HasField("debug"):
            if services.debugging is None:
                raise Refused("this host makes no containers for debugging", Kind.NOT_POSSIBLE)
            await serve_debug(services.debugging, first.start, receive, send)
        elif first.start.attach and not self._awaits(first.start.task_id):
            await serve_visit(services.runtime, first.start, receive, send)
        elif first.start.attach:
            await serve_attach(services.runtime, services.attachments, self._knows, first.start, receive, send)
        else:
            await serve_exec(services.runtime, first.start, receive, send)

    def _awaits(self, task_id: str) -> bool:
        """Whether a task waits for who ran it; so does one that the host has yet to hear of."""
        task = next((task for task in self._services.view.tasks if task.meta.id == task_id), None)
        return task is None or task.spec.container.attached

    def _knows(self, task_id: str) -> bool:
        return any(task.meta.id == task_id for task in self._services.view.tasks)

    async def read_raft(self, _request: host.ReadRaftRequest, caller: Caller) -> host.RaftMember:
        voter = self._services.voter
        return own_part(voter.member) if voter is not None else host.RaftMember(role="none")

    async def examine(self, _request: doctor.ExamineRequest, caller: Caller) -> doctor.ExamineReply:
        return await self._services.doctor.examine()

    async def observe_path(self, request: doctor.ObservePathRequest, caller: Caller) -> doctor.PathObservation:
        return await self._services.doctor.observe_path(request)

    async def read_policy_counts(
        self, _request: host.ReadPolicyCountsRequest, caller: Caller
    ) -> host.ReadPolicyCountsReply:
        return await self._services.doctor.read_policy_counts()

    async def read_metrics(self, _request: doctor.ReadMetricsRequest, caller: Caller) -> doctor.ReadMetricsReply:
        return self._services.doctor.read_metrics()

    async def read_space(self, request: host.ReadSpaceRequest, caller: Caller) -> host.HostSpace:
        return await self._garbage().space(request.items)

    async def collect_garbage(self, request: host.CollectGarbageRequest, caller: Caller) -> host.CollectedGarbage:
        return await self._garbage().collect(request)

    def _garbage(self) -> Collector:
        assert self._services.garbage is not None
        return self._services.garbage

    async def compare_volume(self, request: shipped.CompareVolumeRequest, caller: Caller) -> shipped.VolumeDifferences:
        assert self._services.volumes is not None
        try:
            kept = await self._services.volumes.compare(request.volume_id, request.tree)
        except (StorageFailure, OSError) as error:
            raise Refused(f"the volume cannot be read: {error}", Kind.NOT_POSSIBLE) from error
        return shipped.VolumeDifferences(kept=kept[:KEPT_TOLD_MAX], kept_count=len(kept))

    async def read_task_files(self, request: host.ReadTaskFilesRequest, caller: Caller) -> host.ReadTaskFilesReply:
        node_id = require_node(caller)
        voter = self._voter()
        identity = voter.identity
        return read_contents(voter.store, identity.cluster_id, identity.cluster_key, node_id, request.task_id)

    async def read_proxy_secrets(
        self, request: http.ReadProxySecretsRequest, caller: Caller
    ) -> http.ReadProxySecretsReply:
        voter = self._voter()
        return give_secrets(voter.store, voter.identity, require_node(caller), request, now_unix_ms())

    async def read_traffic(self, request: http.ReadTrafficRequest, caller: Caller) -> http.ReadTrafficReply:
        assert self._services.traffic is not None
        return await self._services.traffic.read(request)

    async def run_program(self, request: maintenance.RunProgramRequest, caller: Caller) -> maintenance.ProgramStatus:
        leader = self._services.leader()
        if leader is None or leader.node_id != require_node(caller):
            raise Refused("only the leader runs programs on hosts", Kind.UNAVAILABLE)
        return await self._maintenance().run_program(request)

    async def read_maintenance_log(
        self, request: maintenance.ReadMaintenanceLogRequest, caller: Caller
    ) -> maintenance.ReadMaintenanceLogReply:
        return await self._maintenance().read_log(request)

    async def verify_host(self, _request: maintenance.VerifyHostRequest, caller: Caller) -> maintenance.VerifyHostReply:
        return await self._maintenance().verify()

    def _maintenance(self) -> HostMaintenance:
        assert self._services.maintenance is not None
        return self._services.maintenance

    def _voter(self) -> VoterContext:
        if self._services.voter is None:
            raise Refused("this host takes no part in consensus and never leads", Kind.NOT_POSSIBLE)
        return self._services.voter


def _choice(request: host.ReadLogRequest) -> LogChoice:
    return LogChoice(request.tail_lines, request.since_unix_ms, request.until_unix_ms, _STREAMS[request.stream])
