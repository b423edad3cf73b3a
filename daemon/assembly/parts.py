"""The parts of a host in a cluster that several features use."""

from __future__ import annotations

import random
from functools import partial

import trio

from daemon.access.exchange import Exchange
from daemon.access.revocation_memory import RevocationMemory
from daemon.agent.agent import Agent
from daemon.agent.attachments import Attachments
from daemon.agent.cut_off import sealed_copies
from daemon.agent.cut_off.contact import Contact
from daemon.agent.dump_gate import DumpGate
from daemon.agent.file_agent import FileAgent
from daemon.agent.floating_agent import FloatingAgent
from daemon.agent.floating_failsafe import Failsafe, leader_of
from daemon.agent.image_agent import ImageAgent
from daemon.agent.load_agent import LoadAgent
from daemon.agent.network_agent import NetworkAgent
from daemon.agent.permissions import HostGuard
from daemon.agent.reports import Reports
from daemon.agent.shipped_agent import ShippedAgent
from daemon.agent.task_files import TaskFolders
from daemon.agent.task_host import ContainerHost
from daemon.agent.task_notes import TaskNotes
from daemon.agent.volume_agent import VolumeAgent
from daemon.api.task_file_contents import read_contents
from daemon.assembly.leader_link import LeaderLink
from daemon.assembly.places import Places
from daemon.audit.index import AuditIndex
from daemon.audit.recorder import Recorder
from daemon.backup.project_files import FileArchives
from daemon.backup.schedule import ScheduledBackups
from daemon.config.sections import Config
from daemon.config.settings import proxy_settings
from daemon.context import VoterContext, require_voter
from daemon.doctor.host_doctor import HostDoctor
from daemon.doctor.subject import Subject
from daemon.garbage.collector import Collector
from daemon.garbage.observation import INCOMING
from daemon.host.description import own_permissions
from daemon.host.disk_space import Room
from daemon.host.saved_view import SavedView
from daemon.host.view import HostView
from daemon.identity.identity import Identity
from daemon.identity.keys import private_key_pem
from daemon.identity.own_renewal import is_out_of_date, sign_own
from daemon.identity.renewal import Renewal
from daemon.identity.site_key import public_site_key
from daemon.ingress.given_secrets import secret_sources
from daemon.ingress.proxy_agent import ProxyAgent
from daemon.joining.join_client import renew_by_join_port
from daemon.machine import Machine
from daemon.observe.event_archive import EventArchive
from daemon.observe.event_log import EventLog
from daemon.observe.metrics import Registry
from daemon.paths.tunnel_agent import TunnelAgent
from daemon.pulling.intake import Intake
from daemon.pulling.pulls import ImagePulls
from daemon.regions.exchange import Exchange as RegionExchange
from daemon.regions.links import Links
from daemon.rpc.peers import Peers
from daemon.rpc.trust import Trust
from daemon.usage.collector import UsageCollector
from daemon.volumes.importing import VolumeImports
from daemon.volumes.keeper import VolumeKeeper
from daemon.volumes.presence import Presence
from daemon.volumes.role import Host
from daemon.volumes.serving import VolumeServing
from daemon.volumes.usage import sample_volumes
from proto.host_pb2 import ReadTaskFilesReply, RenewCertificateReply, RenewCertificateRequest
from proto.objects_pb2 import Cluster
from proto.process import clock
from proto.process.grpc_trio import call


class Parts:
    """Builds them and starts nothing. `voter`, `audit`, `pulls` and `backups` are None on a worker."""

    def __init__(
        self,
        config: Config,
        machine: Machine,
        identity: Identity,
        view: HostView,
        places: Places,
        peers: Peers,
        voter: VoterContext | None,
        tunnel: TunnelAgent,
    ) -> None:
        self.config, self.machine, self.identity = config, machine, identity
        self.view, self.places, self.peers, self.voter = view, places, peers, voter
        self.tunnel, self.paths = tunnel, tunnel.paths
        self.reports = reports = Reports(public_site_key(identity.key))
        self.trust = Trust(identity)
        self.metrics = Registry()
        self.events = EventLog()
        self.event_archive: EventArchive | None = None
        self.audit_index: AuditIndex | None = None
        if voter is not None:
            folder = config.host.state_folder / "raft"  # so that they go when the host leaves its cluster
            self.event_archive = EventArchive(voter.store, self.events, folder, machine.system.statvfs)
            self.audit_index = AuditIndex(voter.store)
        self.audit = Recorder(voter, machine.system.statvfs) if voter is not None else None
        self.revocations = RevocationMemory(config.host.state_folder, identity.cluster_id, view)
        self.exchanges: dict[str, Exchange] = {}  # of all features, for the join port
        self.regions = RegionExchange(voter, Links(voter, machine.sockets)) if voter is not None else None
        self.attachments = Attachments()
        self.task_folders = TaskFolders(config.host.run_folder / "tasks", config.host.state_folder / "task-files")
        self.runtime = runtime = machine.runtime()
        self.network = network = machine.network(voter.leadership.answer_pulse if voter is not None else None)
        self.volumes = volumes = machine.volumes()
        node_id = identity.node_id

        room = Room(config.garbage.high_percent, config.garbage.low_percent, machine.system.statvfs)
        self.images = images = ImageAgent(runtime.images, runtime.spaces, view, peers, reports, room, node_id)
        self.pulls: ImagePulls | None = None
        if voter is not None:
            intake = Intake(voter.store, room, config.host.state_folder / INCOMING)
            self.pulls = ImagePulls(voter, runtime.images, intake, images.changed)

        network_agent = NetworkAgent(network, node_id, view, reports, config.network.metadata_service_allowed)
        self.network_agent = network_agent
        failsafe = Failsafe(partial(leader_of, peers), machine.sockets, peers.address_of)
        self.contact = Contact(view, config.timing.heartbeat_ms, self._majority_silent_s)
        self.agent = agent = Agent(
            runtime,
            network_agent,
            images,
            VolumeAgent(volumes, view, reports),
            FloatingAgent(
                machine.floating_addresses(),
                view,
                node_id,
                config.timing.host_down_ms / 1000,
                failsafe,
                self._majority_silent_s,
            ),
            LoadAgent(view, reports, runtime.groups, network.inside),
            view,
            reports,
            SavedView(config.host.state_folder),
            TaskNotes(self.task_folders.notes),
            places.own_address,
            clock.unix_ms,
            config.timing.withdraw_wait_ms_max,
            self.contact,
        )
        self.link = link = LeaderLink(config, node_id, agent, peers, network.probes, places, voter, self.paths)
        self.renewal = Renewal(identity, self._ask_renewal, clock.unix_ms, random.SystemRandom().random, peers.renew)

        self.file_archives = FileArchives(images, runtime.images, config.host.state_folder / "incoming")
        self.backups: ScheduledBackups | None = None
        if voter is not None:
            self.backups = ScheduledBackups(config.backup, voter.member, identity, self.file_archives, clock.unix_ms)

        self.subject = subject = Subject(
            identity,
            machine.system,
            runtime,
            network,
            network_agent,
            view,
            self.renewal,
            self.backups,
            voter.member if voter is not None else None,
            voter.leadership if voter is not None else None,
            places.own_address,
            lambda: link.connection.connected,
            lambda: self.usage.latest.volumes if self.usage.latest is not None else (),
            tunnel,
            config,
        )
        self.garbage = Collector(
            config, node_id, machine.system, runtime, view, volumes, images, reports, agent, self.metrics, clock.unix_ms
        )
        self.doctor = HostDoctor(subject, reports, self.metrics, self.garbage.may_go)

        sources = partial(secret_sources, voter, peers, link.leader, places.voters)
        self.proxy = ProxyAgent(
            proxy_settings(config), node_id, view, reports, sources, machine.proxy, self._copies("proxy")
        )

        holds = machine.holds()
        host = Host(node_id, view, reports, peers, machine.disks(holds, reports), holds, agent.may_have)
        self.keeper = keeper = VolumeKeeper(host, link.leader, machine.renewal_thread())
        self.presence = Presence(keeper.host, volumes, keeper.open, agent.may_still_write)
        self.serving = VolumeServing(keeper.host, self.presence)
        self.imports = VolumeImports(volumes, view, self.serving)
        self.dump_gate = DumpGate(view, self.presence.open)
        pools = [pool.name for pool in config.storage.pools]
        self.usage = UsageCollector(view, runtime.groups, machine.system, pools, partial(sample_volumes, keeper.host))

    def container_host(self) -> ContainerHost:
        """What the agent starts and stops containers by."""
        config, runtime, images, view = self.config, self.runtime, self.images, self.view
        own_files = self._read_own_files if self.voter is not None else None
        return ContainerHost(
            runtime,
            self.network,
            self.volumes,
            images,
            FileAgent(
                self.machine.secret_files(), view, self.peers, self.places.voters, own_files, self._copies("tasks")
            ),
            ShippedAgent(runtime, images, self.volumes, view, config.host.state_folder),
            view,
            self.task_folders,
            self.agent.withdrawn,
            self.agent.withdrawals_changed,
            self.attachments,
            HostGuard(view, own_permissions(config)),
            self.proxy.routes_ready,
            self.dump_gate.open,
            self.keeper.fence_kill,
            self.dump_gate,
        )

    def _copies(self, name: str) -> sealed_copies.SealedCopies:
        folder = self.config.host.state_folder / sealed_copies.FOLDER / name
        return sealed_copies.SealedCopies(folder, private_key_pem(self.identity.key))

    def _majority_silent_s(self) -> float:
        return self.voter.member.status().majority_silent_s() if self.voter is not None else 0.0

    def _read_own_files(self, task_id: str) -> ReadTaskFilesReply:
        identity, store = self.identity, require_voter(self.voter).store
        return read_contents(store, identity.cluster_id, identity.cluster_key, identity.node_id, task_id)

    async def _ask_renewal(self, request: RenewCertificateRequest) -> RenewCertificateReply:
        identity = self.identity
        if is_out_of_date(identity, clock.unix_ms()):
            if self.voter is not None and len(self.voter.store.table(Cluster)):  # not if it has lost its state
                own = await trio.to_thread.run_sync(sign_own, identity, self.voter.store, clock.unix_ms())
                return RenewCertificateReply(certificate_pem=own)
            return await renew_by_join_port(
                identity, request, self.config.join.port, clock.unix_ms(), self.machine.sockets, self.peers.address_of
            )
        to = self.link.leader()
        if to is None:
            raise ConnectionError("no leader is known")
        return await call(self.peers.host(to.node_id, to.address, to.api_port).RenewCertificate(request))  # type: ignore[arg-type]
