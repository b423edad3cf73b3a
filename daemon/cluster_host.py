"""Everything that runs while this host belongs to a cluster."""

from __future__ import annotations

import logging
import random
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import trio

from daemon.address_change import follow_own_address, tell_hosts
from daemon.agent import project_file_access
from daemon.agent.agent import Agent
from daemon.agent.condition_agent import ConditionAgent
from daemon.agent.debug_containers import DebugContainers
from daemon.agent.description_agent import DescriptionAgent
from daemon.agent.device_agent import DeviceAgent
from daemon.agent.file_agent import FileAgent
from daemon.agent.floating_agent import FloatingAgent
from daemon.agent.floating_failsafe import Failsafe, leader_of
from daemon.agent.image_agent import ImageAgent
from daemon.agent.network_agent import NetworkAgent
from daemon.agent.permissions import HostGuard
from daemon.agent.reports import Reports
from daemon.agent.session.connection import Leader, LeaderConnection
from daemon.agent.session.lines import Line, OwnLine, RemoteLine
from daemon.agent.session.moved_leader import MovedLeader
from daemon.agent.shipped_agent import ShippedAgent
from daemon.agent.task_files import TaskFolders
from daemon.agent.task_host import ContainerHost
from daemon.agent.task_notes import TaskNotes
from daemon.agent.unchanged_volumes import watch_unchanged
from daemon.agent.volume_agent import VolumeAgent
from daemon.api.event_log import EventLog
from daemon.api.host_api import HostServices
from daemon.api.leader_proxy import Forwarder
from daemon.api.task_file_contents import read_contents
from daemon.backup.project_files import FileArchives
from daemon.backup.schedule import ScheduledBackups
from daemon.chaos.on_host import HostFaults
from daemon.clock import now_unix_ms
from daemon.config.sections import Config
from daemon.config.settings import proxy_settings, raft_settings, runtime_settings
from daemon.context import VoterContext
from daemon.doctor.host_doctor import HostDoctor
from daemon.doctor.http_metrics import http_metrics
from daemon.doctor.subject import Subject
from daemon.garbage.collector import Collector
from daemon.host.description import own_permissions
from daemon.host.disk_space import Room
from daemon.host.view import HostView
from daemon.identity.identity import Identity, KnownNode
from daemon.identity.own_address import present_address
from daemon.identity.own_renewal import has_expired, renew_from_disk, sign_own
from daemon.identity.renewal import Renewal
from daemon.identity.tls import NodeTls
from daemon.ingress.given_secrets import secret_sources
from daemon.ingress.leading import IngressKeeper
from daemon.ingress.proxy_agent import ProxyAgent
from daemon.joining.join_client import known_node, renew_by_join_port
from daemon.joining.join_registration import Registration
from daemon.joining.join_server import JoinServer, LeaderPlace
from daemon.known_peers import believe_session, keep_peers_known
from daemon.leader.leadership import Leadership
from daemon.maintenance.leading import Maintainer
from daemon.maintenance.on_host import HostMaintenance
from daemon.process.systemd import DescriptorStore
from daemon.pulling.blob_sending import BlobSending
from daemon.pulling.pulls import ImagePulls
from daemon.pulling.wanted_pulls import WantedPulls
from daemon.rpc.peers import Peers
from daemon.upgrade.fetching import PackageFetcher
from daemon.volumes.disks import Disks, holds_of, unmount_all
from daemon.volumes.importing import VolumeImports
from daemon.volumes.keeper import VolumeKeeper
from daemon.volumes.metrics import volume_metrics
from daemon.volumes.presence import Presence
from daemon.volumes.role import Host
from daemon.volumes.serving import VolumeServing
from daemon.webhooks import WebhookSender
from net.addresses import tunnel_mac
from net.network import Network
from proto import objects_pb2 as objects
from proto.host_pb2 import ReadTaskFilesReply, RenewCertificateReply, RenewCertificateRequest
from proto.process import beat
from proto.process.grpc_trio import call
from proto.process.side_loops import keep_running
from proto.store_pb2 import Transaction
from raft.member import Member
from raft.settings import Peer
from runtime.runtime import Runtime
from storage.volumes import LocalVolumes

logger = logging.getLogger(__name__)

REMEMBER_INTERVAL_S = 30.0
REMEMBER_SOON_S, REMEMBER_LEARNER_S = 1.0, 5.0  # while consensus has no leader here, which is usual for a learner
FIRST_LEADERSHIP_S_MAX = 30.0
SILENCE_HEARTBEATS_MAX = 3


@dataclass(frozen=True)
class Parts:
    """What the APIs need of a host in a cluster."""

    config: Config
    identity: Identity
    runtime: Runtime
    agent: Agent
    reports: Reports
    images: ImageAgent
    pulls: ImagePulls | None  # None on a host without a part in consensus
    connection: LeaderConnection
    peers: Peers
    forwarder: Forwarder
    events: EventLog
    voter: VoterContext | None
    host_services: HostServices
    renewal: Renewal
    backups: ScheduledBackups | None  # None on a host without a part in consensus
    file_archives: FileArchives
    doctor: HostDoctor
    garbage: Collector
    proxy: ProxyAgent
    keeper: VolumeKeeper
    presence: Presence


class ClusterHost:
    """One membership of this host in a cluster, from start or joining to stop or removal."""

    def __init__(self, config: Config, identity: Identity, descriptors: DescriptorStore) -> None:
        self.parts: Parts | None = None
        self._config = config
        self._descriptors = descriptors
        self._identity = identity
        self._tls = NodeTls(identity)
        self._view = HostView()
        self._moved_leader = MovedLeader()

    async def run(
        self, first: Transaction | None, *, task_status: trio.TaskStatus[Parts] = trio.TASK_STATUS_IGNORED
    ) -> bool:
        """Runs until cancelled, or until the cluster has removed this host: then returns True, with all
        tasks stopped. `first`: the transaction that begins a new cluster. Raises Refused, MemberFault."""
        config, identity = self._config, self._identity
        async with trio.open_nursery() as nursery:
            peers = Peers(self._tls.channel_credentials)
            view, reports = self._view, Reports()
            voter = await self._start_member(nursery, peers, first) if identity.membership.voter else None
            if first is not None:
                identity.save()
            runtime = Runtime(runtime_settings(config), self._descriptors)
            network = Network(
                config.host.state_folder,
                config.host.run_folder,
                config.network.interface_prefix,
                config.network.dns_upstreams or None,
                (config.api.port, config.raft.port, config.join.port),
            )
            await nursery.start(runtime.run)
            await nursery.start(network.run)
            volumes = LocalVolumes(config.storage.volumes_folder, tuple(map(Path, config.storage.allowed_bind_mounts)))
            self.parts = parts = self._assemble(runtime, network, volumes, peers, view, reports, voter)
            host = ContainerHost(
                runtime,
                network,
                volumes,
                parts.images,
                self._file_agent(peers, view, voter),
                ShippedAgent(runtime, parts.images, volumes, view, config.host.state_folder),
                view,
                task_folders(config),
                parts.agent.withdrawn,
                parts.agent.withdrawals_changed,
                parts.host_services.attachments,
                HostGuard(view, own_permissions(config)),
                parts.proxy.routes_ready,
                parts.presence.open,
                parts.keeper.fence_kill,
            )
            nursery.start_soon(parts.agent.run, host)
            nursery.start_soon(parts.proxy.run)
            nursery.start_soon(parts.keeper.run)
            if parts.host_services.maintenance is not None:
                nursery.start_soon(parts.host_services.maintenance.packages.run)
            devices = DeviceAgent(runtime.cdi, config.resources.shared_devices, reports)
            await devices.look()  # before the host is described: it would be one without devices for a while
            for name, loop in self._side_loops(parts, network, volumes, devices).items():
                nursery.start_soon(keep_running, name, loop)
            moved = partial(self._moved, peers, voter)
            nursery.start_soon(follow_own_address, self._address, network.wait_touched, moved)
            if voter is not None:
                assert parts.pulls is not None
                await nursery.start(parts.pulls.offers.run)
                voter.leadership.pull_images = WantedPulls(voter.store, parts.pulls).work
                await nursery.start(self._serve_joins, voter)
            task_status.started(parts)
            await parts.agent.removed_from_cluster.wait()
            logger.warning("this host was removed from the cluster; stopping its tasks")
            await parts.agent.stop_all()
            await parts.proxy.remove()
            await network.remove()
            nursery.cancel_scope.cancel()
        await unmount_all(parts.keeper.host.holds)
        return True

    def _side_loops(
        self, parts: Parts, network: Network, volumes: LocalVolumes, devices: DeviceAgent
    ) -> dict[str, Callable[[], Awaitable[None]]]:
        """By the name that the doctor gives one that keeps failing."""
        config, runtime, reports, voter = self._config, parts.runtime, parts.reports, parts.voter
        loops: dict[str, Callable[[], Awaitable[None]]] = {
            "devices": devices.run,
            "unchanged volumes": partial(watch_unchanged, volumes, self._view, reports),
            "presence of volumes": parts.presence.run,
            "host conditions": ConditionAgent(config, lambda: runtime.error, reports).run,
            "host description": DescriptionAgent(config, runtime, network, reports).run,
            "certificate renewal": parts.renewal.run,
            "path probes": parts.doctor.run,
            "garbage collection": parts.garbage.run,
            "known voters": partial(self._remember_nodes, self._view, voter.member if voter is not None else None),
        }
        if parts.host_services.debugging is not None:
            loops["debug containers"] = parts.host_services.debugging.run
        if parts.host_services.maintenance is not None:
            loops["pending updates"] = parts.host_services.maintenance.run
        if voter is not None:
            assert parts.backups is not None
            loops["events"] = partial(parts.events.run, voter.store)
            loops["webhooks"] = WebhookSender(voter, parts.events).run
            loops["scheduled backups"] = parts.backups.run
        return loops

    async def _start_member(self, nursery: trio.Nursery, peers: Peers, first: Transaction | None) -> VoterContext:
        config, identity = self._config, self._identity
        known = [
            Peer(node.node_id, node.address, node.raft_port)
            for node in identity.membership.nodes
            if node.node_id != identity.node_id
        ]
        settings = raft_settings(config, identity, first is not None, self._address())
        await trio.to_thread.run_sync(renew_from_disk, identity, settings.state_folder, now_unix_ms())
        member = Member(settings, known, self._tls)
        await nursery.start(member.run)
        if first is not None:
            with trio.fail_after(FIRST_LEADERSHIP_S_MAX):
                async for status in member.role_changes():
                    if status.role == "leader":
                        break
                await member.propose(first, FIRST_LEADERSHIP_S_MAX)
        leadership = Leadership(member, identity.node_id, config.timing, config.garbage.image_keep_days)
        context = VoterContext(config, identity, member, leadership, peers, partial(self._leader_of, member))
        leadership.further_loops = [*Maintainer(context).loops(), *IngressKeeper(context).loops()]
        nursery.start_soon(leadership.run)
        if first is not None:  # hosts that join at once find a leader in office
            with trio.fail_after(FIRST_LEADERSHIP_S_MAX):
                while leadership.current is None:
                    await leadership.wait_changed()
        nursery.start_soon(keep_peers_known, member)
        return context

    def _leader_of(self, member: Member) -> Leader | None:
        status = member.status()
        if status.leader_id is None or not status.quorum:
            return None
        node = member.store.get(objects.Node, status.leader_id)
        if node is not None:
            # The store learns a new address of ours from our own report.
            address = self._address() if node.meta.id == self._identity.node_id else node.address
            return Leader(node.meta.id, address, node.api_port)
        for known in self._identity.membership.nodes:
            if known.node_id == status.leader_id:
                return Leader(known.node_id, known.address, known.api_port)
        return None

    def _assemble(
        self,
        runtime: Runtime,
        network: Network,
        volumes: LocalVolumes,
        peers: Peers,
        view: HostView,
        reports: Reports,
        voter: VoterContext | None,
    ) -> Parts:
        config, identity = self._config, self._identity
        room = Room(config.garbage.high_percent, config.garbage.low_percent)
        images = ImageAgent(runtime.images, runtime.spaces, view, peers, reports, room, identity.node_id)

        network_agent = NetworkAgent(network, identity.node_id, view, reports, config.network.metadata_service_allowed)
        agent = Agent(
            runtime,
            network_agent,
            images,
            VolumeAgent(volumes, view, reports),
            FloatingAgent(
                view, identity.node_id, config.timing.host_down_ms / 1000, Failsafe(partial(leader_of, peers))
            ),
            view,
            reports,
            config.host.state_folder / "host-state.pb",
            TaskNotes(task_folders(config).notes),
            self._address,
            now_unix_ms,
            config.timing.withdraw_wait_ms_max,
        )

        def known_leader() -> Leader | None:
            return self._moved_leader.better(voter.leader() if voter is not None else None)

        async def leader_changed() -> None:
            async with trio.open_nursery() as nursery:
                if voter is not None:
                    nursery.start_soon(_then_cancel, voter.leadership.wait_changed, nursery.cancel_scope)
                await self._moved_leader.wait_changed()
                nursery.cancel_scope.cancel()

        def leader_moved(place: Leader) -> None:
            # From nobody else, or any host could take the place of the leader.
            if connection.leader is not None and connection.leader.node_id == place.node_id:
                self._moved_leader.note(place)

        def open_line(to: Leader) -> Line:
            if voter is not None and to.node_id == identity.node_id:
                return OwnLine(voter.serve_own_session, voter.leadership.answer_pulse)
            stub: Any = peers.host(to.node_id, to.address, to.api_port)
            return RemoteLine(stub.Session(), network.probes, to.address)

        if voter is not None:
            network.probes.on_note = voter.leadership.answer_pulse
        connection = LeaderConnection(
            agent,
            identity.node_id,
            peers,
            open_line,
            known_leader,
            lambda: self._candidates(view),
            leader_changed,
            config.timing.heartbeat_ms,
            SILENCE_HEARTBEATS_MAX * config.timing.heartbeat_ms,
        )

        def leader() -> Leader | None:
            return known_leader() or (connection.leader if connection.connected else None)

        forwarder = Forwarder(
            lambda: voter is not None and voter.leadership.current is not None,
            leader,
            lambda: voter.member.status().error if voter is not None else "",
            peers,
            identity.node_id,
        )
        agent.followers.append(forwarder.leader_heard)

        async def ask_renewal(request: RenewCertificateRequest) -> RenewCertificateReply:
            if has_expired(identity, now_unix_ms()):
                if voter is not None:
                    own = await trio.to_thread.run_sync(sign_own, identity, voter.store, now_unix_ms())
                    return RenewCertificateReply(certificate_pem=own)
                return await renew_by_join_port(identity, request, config.join.port, now_unix_ms())
            to = leader()
            if to is None:
                raise ConnectionError("no leader is known")
            return await call(peers.host(to.node_id, to.address, to.api_port).RenewCertificate(request))  # type: ignore[arg-type]

        renewal = Renewal(identity, ask_renewal, now_unix_ms, random.SystemRandom().random, peers.renew)
        archives = FileArchives(images, runtime.images, config.host.state_folder / "incoming")
        backups = None
        if voter is not None:
            backups = ScheduledBackups(config.backup, voter.member, identity, archives, now_unix_ms)
        subject = Subject(
            identity,
            runtime,
            network,
            network_agent,
            view,
            renewal,
            backups,
            voter.member if voter is not None else None,
            voter.leadership if voter is not None else None,
            self._address,
            lambda: connection.connected,
        )
        doctor = HostDoctor(config, subject, reports)

        def may_read_files(node_id: str, digest: str) -> bool:
            if voter is not None:
                return project_file_access.may_read(voter.store, node_id, digest)
            return project_file_access.votes(view.node(node_id))

        garbage = Collector(config, subject, volumes, images, reports, agent, doctor.metrics, now_unix_ms)
        packages = PackageFetcher(images, runtime.images, config.host.state_folder)
        doctor.may_go = garbage.may_go
        sources = partial(secret_sources, voter, peers, leader, lambda: self._candidates(view))
        proxy = ProxyAgent(proxy_settings(config), identity.node_id, view, reports, sources)
        agent.followers.append(proxy.changed)
        doctor.metrics.collect(lambda: http_metrics(proxy.traffic.counts))
        holds = holds_of(config)
        keeper = VolumeKeeper(
            Host(identity.node_id, view, reports, peers, Disks(config, holds, reports), holds, agent.may_have), leader
        )
        presence = Presence(keeper.host, volumes, keeper.open)
        serving = VolumeServing(keeper.host, presence)
        agent.followers += [keeper.changed, presence.changed]
        doctor.metrics.collect(partial(volume_metrics, keeper.host))
        return Parts(
            config=config,
            identity=identity,
            runtime=runtime,
            agent=agent,
            reports=reports,
            images=images,
            pulls=ImagePulls(voter, runtime.images, images.changed) if voter is not None else None,
            connection=connection,
            peers=peers,
            forwarder=forwarder,
            events=EventLog(),
            voter=voter,
            host_services=HostServices(
                runtime,
                view,
                leader,
                leader_moved,
                voter,
                doctor,
                agent.stop_task,
                BlobSending(runtime.images, config.images.send_bytes_per_second_max, may_read_files),
                garbage,
                debugging=DebugContainers(runtime, images, view, task_folders(config)),
                volume_imports=VolumeImports(volumes, view, serving),
                volume_serving=serving,
                faults=HostFaults(runtime, config.garbage.low_percent),
                volumes=volumes,
                maintenance=HostMaintenance(config, subject, reports, packages),
                traffic=proxy.traffic,
                images=images,
            ),
            backups=backups,
            file_archives=archives,
            renewal=renewal,
            doctor=doctor,
            garbage=garbage,
            proxy=proxy,
            keeper=keeper,
            presence=presence,
        )

    def _file_agent(self, peers: Peers, view: HostView, voter: VoterContext | None) -> FileAgent:
        identity = self._identity

        def own(task_id: str) -> ReadTaskFilesReply:
            assert voter is not None
            key = identity.cluster_key
            return read_contents(voter.store, identity.cluster_id, key, identity.node_id, task_id)

        folder = self._config.host.run_folder
        return FileAgent(folder, view, peers, lambda: self._candidates(view), own if voter is not None else None)

    def _address(self) -> str:
        """By which the others reach this host now."""
        membership, own = self._identity.membership, self._identity.node_id
        others = [node.address for node in self._view.nodes if node.meta.id != own]
        others += [known.address for known in membership.nodes if known.node_id != own]
        return present_address(self._config.host.advertise_address, membership.address, others)

    async def _moved(self, peers: Peers, voter: VoterContext | None, address: str) -> None:
        """This host has another address."""
        if voter is not None:
            voter.member.moved(address)
        assert self.parts is not None
        await peers.close()
        self.parts.connection.moved()
        if voter is not None and voter.leadership.current is not None:
            own = self._identity.node_id
            nodes = [node for node in voter.store.table(objects.Node) if node.meta.id != own]
            await tell_hosts(peers, nodes, address, self._config.api.port)

    def _candidates(self, view: HostView) -> list[Leader]:
        """Voters that may know who leads: from the newest state, else as they were remembered."""
        own = self._identity.node_id
        found = {
            node.meta.id: Leader(node.meta.id, node.address, node.api_port)
            for node in view.nodes
            if node.role == objects.NODE_ROLE_VOTER
        }
        for known in self._identity.membership.nodes:
            found.setdefault(known.node_id, Leader(known.node_id, known.address, known.api_port))
        found.pop(own, None)
        return list(found.values())

    async def _serve_joins(self, voter: VoterContext, task_status: trio.TaskStatus[int]) -> None:
        def place() -> LeaderPlace | None:
            leader = voter.leader()
            node = voter.store.get(objects.Node, leader.node_id) if leader is not None else None
            return None if node is None else LeaderPlace(node.meta.id, node.address, node.join_port)

        registration = Registration(self._identity, lambda: voter.leading().writer, tunnel_mac)
        server = JoinServer(self._identity, registration.register, place)
        await server.run(self._config.join.listen_address, self._config.join.port, task_status=task_status)

    async def _remember_nodes(self, view: HostView, member: Member | None) -> None:
        remembered: list[KnownNode] = []
        while True:
            nodes = [known_node(node) for node in view.nodes if node.role == objects.NODE_ROLE_VOTER]
            own = view.node(self._identity.node_id)
            if member is not None:
                believe_session(member, view.nodes)
            if nodes and nodes != remembered:
                try:
                    name = own.meta.name if own is not None else None
                    await trio.to_thread.run_sync(self._identity.remember, nodes, name)
                    remembered = nodes
                except OSError as error:
                    logger.warning("the places of the other hosts cannot be saved: %s", error)
            status = member.status() if member is not None else None
            if not remembered or (status is not None and not status.quorum and status.role != "learner"):
                await beat.sleep(REMEMBER_SOON_S)
            else:
                await beat.sleep(REMEMBER_INTERVAL_S if status is None or status.quorum else REMEMBER_LEARNER_S)


def task_folders(config: Config) -> TaskFolders:
    return TaskFolders(config.host.run_folder / "tasks", config.host.state_folder / "task-files")


async def _then_cancel(wait: Callable[[], Awaitable[None]], scope: trio.CancelScope) -> None:
    await wait()
    scope.cancel()
