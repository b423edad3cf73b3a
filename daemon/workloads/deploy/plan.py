"""Plans a deploy: compares the requested app with the store, drafts the changes and describes them. Pure.

Unchanged services are left untouched. A change that needs new tasks increments the service's generation; changes of
replicas, labels, balancing and floating addresses do not. Services that are no longer in the file are marked as
being removed; the orchestrator stops their tasks and deletes them. Volumes outlive their services.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from copy import deepcopy
from dataclasses import dataclass, field
from functools import cache, partial

from daemon.leader.orchestration.services.revisions import start_rollout
from daemon.node.errors import Kind, Refused
from daemon.state.backups import policy_of
from daemon.state.data_changes import data_warnings, renamed_app, renamed_volumes
from daemon.state.draft import Draft
from daemon.state.host_listeners import check_listeners
from daemon.state.images import app_scopes, find_image
from daemon.state.ports import PortLeases, settle_vip
from daemon.state.quota import check_volumes
from daemon.state.routes import check_routes
from daemon.state.services import external_ids, is_global, is_job, slots_of
from daemon.state.storage_changes import change_storage
from daemon.workloads.commands.jobs import completion_changes, rerun_reasons, settle_runs
from daemon.workloads.commands.quotas import quota_warnings
from daemon.workloads.commands.restart import dependencies_first, restarted_with, with_restart
from daemon.workloads.commands.secrets import AppFiles
from daemon.workloads.commands.services import mark_removing
from daemon.workloads.deploy.backups import change_policy, check_hooks, check_policy, policy_warnings
from daemon.workloads.deploy.builtin_networks import resolve_builtin_networks
from daemon.workloads.deploy.checks import check_app
from daemon.workloads.deploy.diff import spec_changes
from daemon.workloads.deploy.exports import check_exports
from daemon.workloads.deploy.external import check_shared_name, names_external, resolve_external
from daemon.workloads.deploy.external_addresses import check_fixed_addresses, check_floating
from daemon.workloads.deploy.images import check_origins, note_images
from daemon.workloads.deploy.origin import remembered, same_project
from daemon.workloads.deploy.permission_checks import check_permissions, settle_confinement
from daemon.workloads.deploy.port_choice import chosen_ports, resolve_port_ranges
from daemon.workloads.deploy.spec_resolution import (
    resolve_external_links,
    resolve_init_images,
    resolved_app,
    settle_network_sharing,
)
from daemon.workloads.deploy.warnings import warnings_of
from daemon.workloads.deploy.zones import check_zones, zone_warnings
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.rules.levels import WORKLOADS_LEVEL
from raft.store import Store
from spec.app import DEFAULT_TENANT
from spec.http.files import all_files
from spec.kinds import Pairs
from spec.levels import levels_needed
from spec.problems import At, Findings
from spec.volumes.options import settle_volume_options
from spec.volumes.storage import settled, volume_and_slots

Change = control.ServiceChange


def plan_deploy(
    draft: Draft,
    app: control.AppSpec,
    files: Sequence[objects.TaskFile] = (),
    origin: objects.Origin | None = None,
    checked: bool = False,
    images_to_build: Collection[str] | None = None,
) -> tuple[control.PlanAppReply, objects.App]:
    """Drafts a deploy, and returns the description of its changes and the app as it will be stored.

    `files`: the app's own secrets and configs, ready to be stored. `origin`: where the app's files come from, if
    known. `checked`: the app has passed `check_app`. `images_to_build`: given for a preview; see `note_images`.

    Raises Refused: INVALID for a bad spec, CONFLICT for a port that another app publishes, EXHAUSTED if an address
    pool or the tenant's quota is used up, NOT_POSSIBLE while the app's volumes are being removed.
    """
    store = draft.store
    asked, of_networks = resolve_builtin_networks(store, app, app.tenant or DEFAULT_TENANT)
    written, app = app, resolve_port_ranges(store, asked, app.tenant or DEFAULT_TENANT)
    if not checked or app is not written:
        check_app(app)
    app = settle_volume_options(app, At(Findings()))
    app = resolved_app(store, app, app.tenant or DEFAULT_TENANT)
    check_floating(store, app, app.tenant or DEFAULT_TENANT)
    check_fixed_addresses(store, app)
    check_routes(store, app.tenant or DEFAULT_TENANT, app.name, app.services)
    app = settle_confinement(store, app)
    check_permissions(store, app)
    check_exports(store, app, app.tenant or DEFAULT_TENANT)
    _check_ipv6(store, app)
    check_hooks(store, app)
    check_origins(store, app, images_to_build)
    deploy = _Deploy(draft, app, files, origin)
    check_zones(store, deploy.tenant, deploy.app)
    deploy.tenant_and_app()
    deploy.networks()
    deploy.volumes()
    deploy.services()
    deploy.flag_other_project()
    deploy.reply.warnings.extend(data_warnings(store, deploy.tenant, app.name, deploy.app.services))
    deploy.reply.warnings.extend(renamed_volumes(store, deploy.tenant, app))
    deploy.reply.warnings.extend(renamed_app(store, deploy.tenant, app, origin))
    deploy.reply.warnings.extend([*of_networks, *chosen_ports(asked, app)])
    note_images(store, app, images_to_build, deploy.reply)
    deploy.reply.warnings.extend([*warnings_of(store, app), *zone_warnings(store, app)])
    deploy.reply.warnings.extend([*quota_warnings(store, app), *policy_warnings(app)])
    return deploy.reply, deploy.stored_app


def _check_ipv6(store: Store, app: control.AppSpec) -> None:
    if any(cluster.network.ipv6_prefix for cluster in store.table(objects.Cluster)):
        return
    for name in sorted(app.networks):
        if line := app.networks[name].ipv6_wanted_line:
            raise Refused(
                f"networks.{name}.enable_ipv6 (line {line}) is true, and this cluster has no IPv6: leave it out "
                "(a cluster has IPv6 unless it was made by `fairway init --ipv6-prefix none`)"
            )


@dataclass
class _Deploy:
    draft: Draft
    app: control.AppSpec
    files: Sequence[objects.TaskFile] = ()
    origin: objects.Origin | None = None
    other_project: bool = False
    reply: control.PlanAppReply = field(default_factory=control.PlanAppReply)
    stored_app: objects.App = field(default_factory=objects.App)

    def __post_init__(self) -> None:
        self.store = self.draft.store
        self.tenant = self.app.tenant or DEFAULT_TENANT
        self.key = (self.tenant, self.app.name)
        self._replaced: set[str] = set()  # names of services whose tasks are replaced
        self.leases = self.draft.leases
        self.ports = PortLeases(self.store, self.leases)
        self.nodes = self.store.table(objects.Node).by_id()
        self._find_image = cache(partial(find_image, self.store, app_scopes(self.store, *self.key)))
        self._resolve_references()
        self._resolve_files()

    def _resolve_references(self) -> None:
        """Resolves external links, networks and volumes, shared networks and init images, in a copy of the app."""
        if any(link.external for spec in self.app.services.values() for link in spec.links):
            asked, self.app = self.app, control.AppSpec()
            self.app.CopyFrom(asked)
            resolve_external_links(self.store, self.tenant, self.app)
        if any(spec.container.network_of or spec.container.network_shared for spec in self.app.services.values()):
            asked, self.app = self.app, control.AppSpec()
            self.app.CopyFrom(asked)
            settle_network_sharing(self.app)
        init = [name for name in sorted(self.app.services) if self.app.services[name].container.init_tasks]
        if init or names_external(self.app):
            asked, self.app = self.app, control.AppSpec()
            self.app.CopyFrom(asked)
        if names_external(self.app):
            resolve_external(self.store, self.tenant, self.app)
        for name in init:
            before = self.store.table(objects.Service).unique("name", (*self.key, name))
            known = before.spec.container if before is not None else None
            resolve_init_images(self.store, app_scopes(self.store, *self.key), self.app.services[name].container, known)

    def _resolve_files(self) -> None:
        """Resolves the versions of secrets and configs, in a copy of the app."""
        if any(all_files(spec) for spec in self.app.services.values()):
            asked, self.app = self.app, control.AppSpec()
            self.app.CopyFrom(asked)
            settled = AppFiles(self.draft, self.tenant, self.app.name, self.files)
            for name in sorted(self.app.services):
                settled.settle(self.app.services[name])

    def meta(self, name: str, labels: Mapping[str, str] | None = None) -> objects.Meta:
        return objects.Meta(id=self.draft.new_id(), name=name, tenant=self.tenant, labels=labels or {}, format=1)

    def tenant_and_app(self) -> None:
        if self.store.table(objects.Tenant).unique("name", self.tenant) is None:
            tenant = objects.Tenant(meta=self.meta(self.tenant))
            self.draft.create(tenant)
        before = self.store.table(objects.App).unique("name", self.key)
        if before is None:
            self.stored_app.meta.CopyFrom(self.meta(self.app.name))
            self.stored_app.generation = 1
            if self.origin is not None:
                self.stored_app.origin.CopyFrom(self.origin)
            self.draft.create(self.stored_app)
        else:
            self.stored_app.CopyFrom(before)
            self.stored_app.generation += 1
            if self.origin is not None:
                self._settle_origin(self.origin)
            self.draft.update(self.stored_app)

    def _settle_origin(self, given: objects.Origin) -> None:
        services = self.store.table(objects.Service).by("app", self.key)
        running = {each.meta.name: each.spec for each in services if not each.removing and not each.spec.job.once}
        known = self.stored_app.origin
        self.other_project = not same_project(known, given, running, self.app.services)
        self.stored_app.origin.CopyFrom(given if self.other_project else remembered(known, given))

    def flag_other_project(self) -> None:
        """Flags the reply if a different project changes or removes services. Only adding some is harmless."""
        harmless = (Change.UNCHANGED, Change.CREATE)
        self.reply.other_project = self.other_project and any(
            each.action not in harmless for each in self.reply.changes
        )

    def networks(self) -> None:
        """Creates or updates the networks in use. Unused ones are only reported: the orchestrator deletes each when
        its last task is gone."""
        used = {
            name for spec in self.app.services.values() for name in spec.networks if name not in spec.external_networks
        }
        table = self.store.table(objects.Network)
        known = {network.meta.name: network for network in table.by("app", self.key)}
        for name in sorted(used):
            spec = self.app.networks[name] if name in self.app.networks else control.NetworkSpec()
            check_shared_name(table, self.tenant, self.app.name, name, spec.shared_name)
            before = known.get(name)
            if before is None:
                network = objects.Network(meta=self.meta(name, spec.labels), app=self.app.name)
                network.internal, network.ipv6_disabled = spec.internal, spec.ipv6_disabled
                network.closed, network.shared_name = spec.closed, spec.shared_name
                lease, network.ordinal = self.leases.network_ordinal(network.meta.id)
                self.draft.create(lease)
                self.draft.create(network)
                self.reply.networks_created.append(name)
                continue
            network = deepcopy(before)
            network.internal, network.ipv6_disabled = spec.internal, spec.ipv6_disabled
            network.closed, network.shared_name = spec.closed, spec.shared_name
            _set_labels(network.meta, spec.labels)
            if network != before:
                self.draft.update(network)
        if leaving := known.keys() - used:
            elsewhere = external_ids(self.store)
            self.reply.networks_removed.extend(name for name in sorted(leaving) if known[name].meta.id not in elsewhere)

    def volumes(self) -> None:
        if not self.app.volumes:
            return
        table, draft = self.store.table(objects.Volume), self.draft
        for name in sorted(self.app.volumes):
            spec = self.app.volumes[name]
            if spec.external:
                continue
            check_shared_name(table, self.tenant, self.app.name, name, spec.shared_name)
            check_policy(self.store, self.tenant, name, spec)
            before = table.unique("name", (*self.key, name))
            if before is None:
                self.draft.create(
                    objects.Volume(
                        meta=self.meta(name, spec.labels),
                        app=self.app.name,
                        driver_options=spec.driver_options,
                        storage=settled(spec.storage) if spec.HasField("storage") else None,
                        shared_name=spec.shared_name,
                        seeded=spec.seeded,
                        backup=policy_of(spec),
                    )
                )
                self.reply.volumes_created.append(name)
                continue
            if before.removing:
                raise Refused(
                    f"app {self.app.name} is being removed with its volumes; deploy it again when volume {name} "
                    "is gone",
                    Kind.NOT_POSSIBLE,
                )
            if before.driver_options != spec.driver_options:
                self.reply.warnings.append(f"volume {name} exists already and keeps the options that it has")
            volume = draft.edit(before)
            volume.shared_name, volume.seeded = spec.shared_name, before.seeded or spec.seeded
            if spec.HasField("storage") or before.HasField("storage"):
                self._change_storage(draft, before)
            change_policy(draft, before, self.app, self.reply)
        check_volumes(self.store, self.tenant, len(self.reply.volumes_created))

    def _change_storage(self, draft: Draft, named: objects.Volume) -> None:
        """Applies the file's storage settings to a volume and its per-slot volumes."""
        name = named.meta.name
        for before in volume_and_slots(named, self.store.table(objects.Volume).by("app", self.key)):
            if before.meta.name == name or before.meta.name not in self.app.volumes:
                self.reply.warnings.extend(change_storage(draft, before, self.app.volumes[name].storage, named))
                if draft.edit(before).storage != before.storage:
                    self.reply.volumes_changed.append(before.meta.name)

    def services(self) -> None:
        self.draft.needs(max([WORKLOADS_LEVEL, *(level for level, _ in levels_needed(self.app))]))
        known = {service.meta.name: service for service in self.store.table(objects.Service).by("app", self.key)}
        removed = [known[name] for name in sorted(known.keys() - self.app.services.keys())]
        removed = [service for service in removed if not service.spec.job.once]  # one-off jobs are never in the file
        leaving = {service.meta.id for service in removed}
        for name in dependencies_first(self.app.services):
            before = known.get(name)
            if before is None:
                self._create(name)
            else:
                self._update(before, self.app.services[name])
        self.reply.changes.sort(key=lambda change: change.service)
        for service in removed:
            if not service.removing:
                marked = mark_removing(service)
                marked.deployed = self.stored_app.generation
                self.draft.update(marked)
                self.reply.changes.add(
                    action=Change.REMOVE, service=service.meta.name, replicas_before=self._count(service.spec)
                )
        self.ports.settle(self.draft, leaving)
        check_listeners(self.store, self.app, {service.meta.id for service in known.values()})

    def _create(self, name: str) -> None:
        spec = self.app.services[name]
        service = objects.Service(meta=self.meta(name, self._labels(name)), app=self.app.name, spec=spec, generation=1)
        service.deployed = self.stored_app.generation
        service.image_digest = self._digest(spec, None)
        settle_vip(self.store, self.leases, self.draft, service)
        self.ports.want(service)
        self.draft.create(service)
        self.reply.changes.add(action=Change.CREATE, service=name, replicas_after=self._count(spec))

    def _update(self, before: objects.Service, spec: objects.ServiceSpec) -> None:
        name = before.meta.name
        spec = with_restart(before.spec, spec)
        after = deepcopy(before)
        after.spec.CopyFrom(spec)
        after.removing = False
        reasons, quiet_reasons = spec_changes(before.spec, spec)
        if (labels := self._labels(name)) or before.meta.labels:
            _set_labels(after.meta, labels)
            quiet_reasons[:0] = Pairs().changes("label", before.meta.labels, labels)
        reasons += completion_changes(before.spec, spec)
        settle_runs(before, after)
        after.image_digest = self._digest(spec, before)
        same_image = before.spec.container.image == spec.container.image
        if same_image and before.image_digest and after.image_digest != before.image_digest:
            reasons.append(f"image content changed ({_short(before.image_digest)} -> {_short(after.image_digest)})")
        if not reasons and not before.removing:
            reasons = rerun_reasons(before, self.store.table(objects.Task).by("service", before.meta.id))
        if not reasons and (other := restarted_with(spec, self._replaced)):
            after.spec.restarted = before.generation + 1
            reasons.append(f"restarted with {other}, which it depends on")
        if reasons:
            self._replaced.add(name)
        replaced = 0
        if reasons or before.removing:
            if before.removing or is_job(spec) or is_job(before.spec):
                after.generation += 1
                after.ClearField("rollout")
                after.ClearField("traffic")
            else:
                start_rollout(before, after, reasons, self.draft.now_unix_ms, together=len(self.app.services))
            replaced = min(self._count(before.spec), self._count(spec))
        settle_vip(self.store, self.leases, self.draft, after)
        self.ports.want(after)
        change = self.reply.changes.add(
            service=name,
            action=Change.UNCHANGED,
            replicas_before=self._count(before.spec),
            replicas_after=self._count(spec),
            tasks_replaced=replaced,
            reasons=[*reasons, *quiet_reasons],
        )
        if before.removing:
            change.action = Change.CREATE
            change.reasons[:] = ["it was being removed"]
        elif reasons or quiet_reasons:
            change.action = Change.UPDATE
        elif before.spec.replicas != spec.replicas:
            change.action = Change.SCALE
        if reasons or after != before:
            after.deployed = self.stored_app.generation
            self.draft.update(after)

    def _count(self, spec: objects.ServiceSpec) -> int:
        """Returns how many tasks the service has with the current hosts."""
        if not is_global(spec):
            return spec.replicas  # the common case, which avoids copying the spec
        return len(slots_of(objects.Service(spec=spec), self.nodes))

    def _labels(self, name: str) -> Mapping[str, str]:
        return self.app.service_labels[name].values if name in self.app.service_labels else {}

    def _digest(self, spec: objects.ServiceSpec, before: objects.Service | None) -> str:
        """Returns the digest that the image's name resolves to now, or the previous one if it is unknown."""
        image = self._find_image(spec.container.image)
        if image is not None:
            return image.manifest_digest
        if before is not None and before.spec.container.image == spec.container.image:
            return before.image_digest
        return ""


def _set_labels(meta: objects.Meta, labels: Mapping[str, str]) -> None:
    meta.labels.clear()
    meta.labels.update(labels)


def _short(digest: str) -> str:
    return digest.removeprefix("sha256:")[:12] or "none"
