"""One function a feature. Each yields what it adds on every host, and then what it adds on voters."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial

import trio

from daemon.access.accounts import plan_prune
from daemon.access.audit.calls import audited
from daemon.access.audit.exchanges import recorded
from daemon.access.audit.retention.controller import Retention
from daemon.access.enforcement import Enforcement
from daemon.access.exchange import AccountExchange
from daemon.access.oidc.exchange import OidcExchange
from daemon.agent import project_file_access
from daemon.agent.conditions import ConditionAgent
from daemon.agent.description import DescriptionAgent
from daemon.agent.devices import DeviceAgent
from daemon.agent.disconnected.endpoints import Neighbours
from daemon.agent.tasks.debug_containers import DebugContainers
from daemon.agent.volumes.metrics import volume_metrics
from daemon.agent.volumes.unchanged import watch_unchanged
from daemon.leader.loops import Loop, changes_to
from daemon.monitoring.alerts.agent import HostSymptoms
from daemon.monitoring.alerts.controller import AlertKeeper
from daemon.monitoring.alerts.log_watch import LogWatch
from daemon.monitoring.doctor.host_metrics import HostMetrics
from daemon.monitoring.doctor.raft_status import ControlRaft
from daemon.monitoring.history.agent import HistoryRecorder
from daemon.monitoring.history.archive import Archive
from daemon.monitoring.history.gathering import Gatherer
from daemon.monitoring.webhooks.alerts import AlertSender
from daemon.monitoring.webhooks.events import AuditSender, WebhookSender
from daemon.monitoring.webhooks.heartbeat import Heartbeats
from daemon.network.addresses.controller import AddressKeeper
from daemon.network.ingress.certificates.controller import IngressKeeper
from daemon.network.ingress.jwt_keys.controller import KeySetKeeper
from daemon.network.regions.forwarding import crossing_regions
from daemon.node.address_change import follow_own_address, tell_hosts
from daemon.node.known_peers import has_voter_role, keep_peers_known
from daemon.operations.chaos.agent import HostFaults
from daemon.operations.chaos.controller import ControlChaos
from daemon.operations.join.auto_join import announce
from daemon.operations.join.expired_hosts.controller import GoneHosts
from daemon.operations.join.registration import Registration, is_genuine
from daemon.operations.join.server import JoinServer, LeaderPlace
from daemon.operations.maintenance.agent import HostMaintenance, VerifiedParts
from daemon.operations.maintenance.controller import Maintainer
from daemon.operations.rotation.agent import Follower
from daemon.operations.rotation.catch_up import CatchingUp
from daemon.operations.rotation.controller import RotationDriver
from daemon.operations.rotation.returning_clients import trade_certificate
from daemon.operations.upgrade.fetching import PackageFetcher
from daemon.server.api.admin_contexts import keep_recording
from daemon.server.api.control.accounts import ControlAccounts
from daemon.server.api.control.address_pools import ControlAddressPools
from daemon.server.api.control.alerts import ControlAlerts
from daemon.server.api.control.apps import ControlApps
from daemon.server.api.control.audit import ControlAudit
from daemon.server.api.control.backup import ControlBackup
from daemon.server.api.control.budgets import ControlBudgets
from daemon.server.api.control.cluster import ControlCluster
from daemon.server.api.control.contexts import ControlContexts
from daemon.server.api.control.doctor import ControlDoctor
from daemon.server.api.control.encryption import ControlEncryption
from daemon.server.api.control.garbage import ControlGarbage
from daemon.server.api.control.history import ControlHistory
from daemon.server.api.control.images import ControlImages, ControlImageUpdates
from daemon.server.api.control.jobs import ControlJobs
from daemon.server.api.control.maintenance import ControlMaintenance
from daemon.server.api.control.objects import ControlObjects
from daemon.server.api.control.oidc import ControlOidc
from daemon.server.api.control.permissions import ControlPermissions
from daemon.server.api.control.policies import ControlPolicies
from daemon.server.api.control.project_files import ControlShipped
from daemon.server.api.control.regions import ControlRegions
from daemon.server.api.control.registries import ControlRegistries
from daemon.server.api.control.rotation import ControlRotation
from daemon.server.api.control.routes import ControlRoutes
from daemon.server.api.control.secrets import ControlFiles
from daemon.server.api.control.serving import ControlServing
from daemon.server.api.control.standalone import ControlStandalone
from daemon.server.api.control.task_access import ControlTaskAccess
from daemon.server.api.control.tasks import ControlTasks
from daemon.server.api.control.tenants import ControlTenants
from daemon.server.api.control.volumes import ControlVolumes
from daemon.server.api.control.webhooks import ControlWebhooks
from daemon.server.api.host.audit import AuditApi
from daemon.server.api.host.chaos import ChaosApi
from daemon.server.api.host.doctor import DoctorApi
from daemon.server.api.host.garbage import GarbageApi
from daemon.server.api.host.host_routes import HostRoutesApi
from daemon.server.api.host.images import ImagesApi
from daemon.server.api.host.maintenance import MaintenanceApi
from daemon.server.api.host.membership import MembershipApi
from daemon.server.api.host.revocations import RevocationsApi
from daemon.server.api.host.routes import RoutesApi
from daemon.server.api.host.secrets import SecretsApi
from daemon.server.api.host.task_access import TaskAccessApi
from daemon.server.api.host.tasks import TasksApi
from daemon.server.api.host.volumes import VolumesApi
from daemon.server.assembly.data_backups import data_backups
from daemon.server.assembly.disk_guard import disk_guard
from daemon.server.assembly.feature import Feature
from daemon.server.assembly.metrics import metrics
from daemon.server.assembly.parts import Parts
from daemon.server.assembly.sites import paths
from daemon.server.assembly.summaries import summaries
from daemon.server.web_page.agent import PageKeeper
from daemon.state.rehearsal import is_real
from daemon.workloads.images.blob_sending import BlobSending
from daemon.workloads.images.missing.controller import WantedPulls
from daemon.workloads.images.unused.controller import keep_image_ages
from daemon.workloads.images.updates import ImageUpdates
from net.addresses import tunnel_mac
from proto import objects_pb2 as objects
from raft.cluster_level import level_of
from raft.features import ACCESS_LEVEL


def audit(parts: Parts) -> Iterator[Feature]:
    yield Feature(host_handlers=[AuditApi(parts.audit)])
    if (voter := parts.voter) is not None and parts.audit is not None and (index := parts.audit_index) is not None:
        yield Feature(
            side_loops={"audit records": parts.audit.run, "audit index": index.run},
            leader_loops=[Retention(voter, index).loop(), AuditSender(voter, index).loop()],
            control_handlers=[ControlAudit(index)],
            around_calls=[partial(audited, parts.audit)],
        )


def membership(parts: Parts) -> Iterator[Feature]:
    voter, link = parts.voter, parts.link

    async def moved(address: str) -> None:
        if voter is not None:
            voter.member.moved(address)
        await parts.peers.close()
        link.connection.moved()
        if voter is not None and voter.leadership.current is not None:
            others = [node for node in voter.store.table(objects.Node) if node.meta.id != parts.identity.node_id]
            await tell_hosts(parts.peers, others, address, parts.config.api.port)

    yield Feature(
        vital_loops=[partial(follow_own_address, parts.places.own_address, parts.network.wait_touched, moved)],
        side_loops={
            "certificate renewal": parts.renewal.run,
            "known voters": partial(parts.places.remember_voters, voter.member if voter is not None else None),
        },
        followers=[link.forwarder.leader_heard],
        host_handlers=[MembershipApi(voter, link.leader, link.leader_moved, parts.paths)],
    )
    if voter is not None:
        yield Feature(
            vital_loops=[partial(keep_peers_known, voter.member)],
            control_handlers=[ControlCluster(), ControlRaft()],
        )


def contexts(parts: Parts) -> Iterator[Feature]:
    if (voter := parts.voter) is not None:
        yield Feature(side_loops={"new admins": partial(keep_recording, voter)}, control_handlers=[ControlContexts()])


def accounts(parts: Parts) -> Iterator[Feature]:
    voter, memory = parts.voter, parts.revocations
    yield Feature(
        side_loops={"revocations": partial(memory.run, parts.peers, parts.link.leader)},
        followers=[memory.view_changed],
        host_handlers=[RevocationsApi(voter)],
    )
    if voter is None or parts.audit is None:
        return

    async def prune() -> None:
        await voter.leading().writer.commit(plan_prune)

    enforcement = Enforcement(voter, memory)
    yield Feature(
        side_loops={"open streams": enforcement.run},
        leader_loops=[Loop("old accounts", 600, prune)],
        control_handlers=[ControlAccounts()],
        around_calls=[enforcement.around],
        exchanges={"account": recorded(AccountExchange(voter, memory), parts.audit)},
    )


def oidc(parts: Parts) -> Iterator[Feature]:
    if (voter := parts.voter) is not None and parts.audit is not None:
        web = parts.machine.web()
        exchange = OidcExchange(voter, web, parts.revocations, parts.audit)
        yield Feature(control_handlers=[ControlOidc(web)], exchanges={"oidc": exchange})


def regions(parts: Parts) -> Iterator[Feature]:
    if (exchange := parts.regions) is not None:
        yield Feature(
            side_loops={"connections to regions": exchange.links.run},
            leader_loops=[exchange.loop()],
            control_handlers=[ControlRegions(exchange)],
            around_calls=[partial(crossing_regions, exchange.links)],
        )


def joining(parts: Parts) -> Iterator[Feature]:
    if (voter := parts.voter) is None:
        return

    def reached(node: objects.Node) -> str:
        return parts.paths.address_of(node.meta.id, node.address)

    def place() -> LeaderPlace | None:
        # A learner hears from consensus only when there are new entries, so its session must say who leads.
        leader = voter.leader() or parts.link.other_leader()
        node = voter.store.get(objects.Node, leader.node_id) if leader is not None else None
        if node is None:
            return None
        return LeaderPlace(node.meta.id, reached(node), node.join_port, level_of(voter.store) >= ACCESS_LEVEL)

    registration = Registration(parts.identity, lambda: voter.leading().writer, tunnel_mac)
    server = JoinServer(
        parts.identity,
        registration.register,
        place,
        parts.machine.sockets,
        authorities=lambda: [each for cluster in voter.store.table(objects.Cluster) for each in cluster.authorities],
        renew_alone=partial(registration.renew_alone, voter.store),
        exchanges=parts.exchanges,
        is_genuine=lambda request: is_genuine(voter.store, request),
        is_voter=lambda address: any(
            reached(node) == address for node in voter.store.table(objects.Node).where(has_voter_role)
        ),
    )
    settings = parts.config.join
    yield Feature(
        starts=[partial(server.run, settings.listen_address, settings.port)], leader_loops=[GoneHosts(voter).loop()]
    )
    if settings.announce:

        async def announce_unless_rehearsal() -> None:
            while not is_real(voter.store):  # it would attract the original's new hosts, whose tokens it accepts
                await voter.store.changed(voter.store.revision)
            await announce(parts.machine.discovery(), parts.identity.node_id, parts.places.own_address, settings.port)

        yield Feature(side_loops={"mDNS announcement": announce_unless_rehearsal})


def rotation(parts: Parts) -> Iterator[Feature]:
    identity, peers, voter, session = parts.identity, parts.peers, parts.voter, parts.link.connection

    def reconnect() -> None:
        if voter is not None:
            voter.member.moved(parts.places.own_address())

    follower = Follower(identity, parts.view, parts.trust, peers, parts.renewal, reconnect, parts.proxy.follows)
    sockets, port = parts.machine.sockets, parts.config.join.port
    catching_up = CatchingUp(identity, follower, peers, sockets, port, lambda: session.connected, parts.agent.removed)
    yield Feature(
        side_loops={"trusted CAs": follower.follow_cas, "missed rotations": catching_up.run},
        followers=[follower.changed],
        host_handlers=[follower],
    )
    if voter is not None and parts.audit is not None:
        driver = RotationDriver(voter)
        yield Feature(
            side_loops={"cluster key": partial(follower.follow_key, voter.store)},
            leader_loops=[driver.loop()],
            control_handlers=[ControlRotation(driver)],
            exchanges={
                "old_certificate_pem": recorded(partial(trade_certificate, voter, parts.revocations), parts.audit)
            },
        )


def description(parts: Parts) -> Iterator[Feature]:
    config, system, runtime, reports = parts.config, parts.machine.system, parts.runtime, parts.reports
    devices = DeviceAgent(runtime.cdi, config.resources.shared_devices, reports)

    async def find_devices(task_status: trio.TaskStatus[None]) -> None:
        await devices.look()  # before the host is described: it would be one without devices for a while
        task_status.started()

    yield Feature(
        starts=[find_devices],
        side_loops={
            "devices": devices.run,
            "host conditions": ConditionAgent(config, system, lambda: runtime.error, reports).run,
            "host description": DescriptionAgent(system, runtime, parts.network, reports).run,
        },
    )


def tasks(parts: Parts) -> Iterator[Feature]:
    runtime, view = parts.runtime, parts.view
    debugging = DebugContainers(runtime, parts.images, view, parts.task_folders)
    yield Feature(
        side_loops={"debug containers": debugging.run},
        host_handlers=[
            TasksApi(runtime, view, parts.attachments, debugging),
            TaskAccessApi(runtime, parts.agent.stop_task),
        ],
    )
    if parts.voter is not None:
        yield Feature(control_handlers=[ControlTasks(), ControlTaskAccess()])


def cut_off(parts: Parts) -> Iterator[Feature]:
    agent, node_id, sockets = parts.agent, parts.identity.node_id, parts.machine.sockets
    neighbours = Neighbours(
        parts.view, node_id, parts.contact, parts.peers, sockets, agent.ready_tasks, agent.endpoints_corrected
    )
    parts.view.status_watchers.append(lambda *_: neighbours.own_task_changed())
    yield Feature(side_loops={"neighbours": neighbours.run}, host_handlers=[neighbours])


def apps(parts: Parts) -> Iterator[Feature]:
    if parts.voter is not None:
        handlers = ControlApps, ControlJobs, ControlShipped, ControlBudgets, ControlPermissions, ControlStandalone
        yield Feature(control_handlers=[make() for make in (*handlers, ControlObjects, ControlTenants, ControlServing)])


def networks(parts: Parts) -> Iterator[Feature]:
    if parts.voter is not None:
        yield Feature(control_handlers=[ControlAddressPools(), ControlEncryption(), ControlPolicies(parts.doctor)])


def addresses(parts: Parts) -> Iterator[Feature]:
    if (voter := parts.voter) is not None and parts.regions is not None:
        yield Feature(leader_loops=[AddressKeeper(voter, parts.machine.run_hook, parts.regions.heard_s).loop()])


def secrets(parts: Parts) -> Iterator[Feature]:
    yield Feature(host_handlers=[SecretsApi(parts.voter)])
    if parts.voter is not None:
        yield Feature(control_handlers=[ControlFiles()])


def images(parts: Parts) -> Iterator[Feature]:
    config, store, voter, pulls = parts.config, parts.runtime.images, parts.voter, parts.pulls

    def may_read_files(node_id: str, digest: str) -> bool:
        if voter is not None:
            return project_file_access.may_read(voter.store, node_id, digest)
        return project_file_access.votes(parts.view.node(node_id))

    blobs = BlobSending(store, config.images.send_bytes_per_second_max, may_read_files)
    yield Feature(host_handlers=[ImagesApi(blobs, parts.images)])
    if voter is not None and pulls is not None:
        # A deploy by the command line has pulled already; what else comes may be loaded in the next moment.
        wakes = changes_to("services", "images", "registries", "tenants")
        yield Feature(
            starts=[pulls.offers.run],
            leader_loops=[
                Loop("image pulls", 2, WantedPulls(voter, pulls).work, wakes=wakes, settle_s=2),
                Loop(
                    "unused images", 0, lambda: keep_image_ages(voter.leading().writer, config.garbage.image_keep_days)
                ),
            ],
            control_handlers=[
                ControlImages(store, parts.images.changed, pulls),
                ControlRegistries(pulls),
            ],
        )


def volumes(parts: Parts) -> Iterator[Feature]:
    keeper, presence, local = parts.keeper, parts.presence, parts.volumes
    yield Feature(
        vital_loops=[keeper.run],
        side_loops={
            "unchanged volumes": partial(watch_unchanged, local, parts.view, parts.reports),
            "presence of volumes": presence.run,
        },
        followers=[keeper.changed, presence.changed],
        host_handlers=[VolumesApi(parts.voter, local, parts.serving, parts.imports)],
        metrics=[partial(volume_metrics, keeper.host)],
    )
    if parts.voter is not None:
        yield Feature(control_handlers=[ControlVolumes()])


def routes(parts: Parts) -> Iterator[Feature]:
    proxy = parts.proxy
    yield Feature(
        vital_loops=[proxy.run],
        followers=[proxy.changed],
        host_handlers=[RoutesApi(parts.voter, proxy.traffic)],
    )
    if (voter := parts.voter) is not None:
        yield Feature(leader_loops=IngressKeeper(voter).loops(), control_handlers=[ControlRoutes()])
        yield Feature(leader_loops=[KeySetKeeper(voter).loop()])
        page = PageKeeper(voter, parts.reports, parts.config.proxy.page_user_id, parts.machine.serve_page)
        yield Feature(side_loops={"web page": page.run})


def maintenance(parts: Parts) -> Iterator[Feature]:
    packages = PackageFetcher(parts.images, parts.runtime.images, parts.config.host.state_folder)
    verified = VerifiedParts(
        parts.identity.node_id,
        parts.machine.system,
        parts.runtime,
        parts.network,
        parts.network_agent,
        parts.view,
        lambda: parts.link.connection.connected,
    )
    steps = HostMaintenance(parts.machine.programs(), verified, parts.reports, packages)
    yield Feature(
        vital_loops=[packages.run],
        side_loops={"pending updates": steps.run},
        host_handlers=[MaintenanceApi(parts.link.leader, steps)],
    )
    if (voter := parts.voter) is not None:
        yield Feature(leader_loops=Maintainer(voter).loops(), control_handlers=[ControlMaintenance()])


def doctor(parts: Parts) -> Iterator[Feature]:
    yield Feature(
        side_loops={"path probes": parts.doctor.run},
        host_handlers=[DoctorApi(parts.doctor), HostRoutesApi(parts.subject.system)],
        metrics=[HostMetrics(parts.subject)],
    )
    if parts.voter is not None:
        yield Feature(control_handlers=[ControlDoctor(parts.doctor)])


def history(parts: Parts) -> Iterator[Feature]:
    archive = Archive(parts.config.host.state_folder / "history")
    recorder = HistoryRecorder(archive, parts.identity.node_id, parts.view, parts.proxy.traffic, parts.peers)
    parts.usage.subscribe(recorder.take)
    yield Feature(
        vital_loops=[archive.close_at_the_end],
        side_loops={"history": recorder.write, "history summaries": recorder.send_summaries},
        host_handlers=[archive],
    )
    if parts.voter is not None:
        yield Feature(control_handlers=[ControlHistory(Gatherer(parts.voter))])


def garbage(parts: Parts) -> Iterator[Feature]:
    yield Feature(side_loops={"garbage collection": parts.garbage.run}, host_handlers=[GarbageApi(parts.garbage)])
    if parts.voter is not None:
        yield Feature(control_handlers=[ControlGarbage()])


def chaos(parts: Parts) -> Iterator[Feature]:
    yield Feature(host_handlers=[ChaosApi(HostFaults(parts.runtime, parts.config.garbage.low_percent))])
    if parts.voter is not None:
        yield Feature(control_handlers=[ControlChaos()])


def events(parts: Parts) -> Iterator[Feature]:
    if (voter := parts.voter) is not None:
        log = parts.events
        yield Feature(side_loops={"webhooks": WebhookSender(voter, log).run})


def receivers(parts: Parts) -> Iterator[Feature]:
    if (voter := parts.voter) is not None:
        loops = [*AlertSender(voter).loops(), Heartbeats(voter).loop()]
        yield Feature(leader_loops=loops, control_handlers=[ControlWebhooks()])


def alerts(parts: Parts) -> Iterator[Feature]:
    logs = LogWatch(parts.view, parts.runtime)
    parts.usage.subscribe(HostSymptoms(parts.subject, parts.reports, logs, lambda: parts.proxy.traffic.failing).sampled)
    yield Feature(side_loops={"log patterns": logs.run}, followers=[logs.changed])
    if (voter := parts.voter) is not None and parts.pulls is not None:
        updates = ImageUpdates(voter, parts.pulls)
        keeper = AlertKeeper(voter, lambda: updates.of_services)
        yield Feature(leader_loops=[keeper.loop()], control_handlers=[ControlAlerts()], metrics=[keeper.metrics])
        yield Feature(leader_loops=[updates.loop()], control_handlers=[ControlImageUpdates(updates)])


def backups(parts: Parts) -> Iterator[Feature]:
    if parts.voter is not None and parts.backups is not None:
        yield Feature(
            side_loops={"scheduled backups": parts.backups.run},
            control_handlers=[ControlBackup(parts.file_archives)],
        )


FEATURES: Sequence[Callable[[Parts], Iterator[Feature]]] = (
    audit,  # first, so that it records the refusals of the others
    paths,
    membership,
    rotation,
    description,
    tasks,
    cut_off,
    apps,
    networks,
    addresses,
    secrets,
    images,
    volumes,
    routes,
    maintenance,
    doctor,
    metrics,
    history,
    garbage,
    chaos,
    events,
    receivers,
    alerts,
    summaries,
    backups,
    data_backups,
    contexts,
    accounts,
    disk_guard,
    oidc,
    regions,  # after accounts, which ends the streams that this passes on
    joining,
)
