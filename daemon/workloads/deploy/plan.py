"""Plans a deploy: compares the requested app with the store, drafts the changes and describes them. Pure.

A `Draft` collects changes to the store that are not committed yet. services.py and networks.py plan the services and
networks, also for a rollback. Volumes outlive their services.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field

from daemon.node.errors import Kind, Refused
from daemon.node.identity.variable_sealing import NO_CIPHER, VariableCipher
from daemon.state.backups.policies import policy_of
from daemon.state.draft import Draft
from daemon.state.network.routes import check_routes
from daemon.state.quota import check_volumes
from daemon.state.releases import belongs_to_app
from daemon.state.volumes.anonymous_changes import anonymous_warnings
from daemon.state.volumes.data_changes import data_warnings, renamed_app, renamed_volumes
from daemon.state.volumes.storage_changes import change_storage
from daemon.workloads.commands.quotas import quota_warnings
from daemon.workloads.commands.secrets import AppFiles
from daemon.workloads.deploy.added_mounts import plan_first_data
from daemon.workloads.deploy.backups import change_policy, check_hooks, check_policy, policy_warnings
from daemon.workloads.deploy.builtin_networks import resolve_builtin_networks
from daemon.workloads.deploy.checks import check_app
from daemon.workloads.deploy.exports import check_exports
from daemon.workloads.deploy.external import check_shared_name, names_external, resolve_external
from daemon.workloads.deploy.external_addresses import check_fixed_addresses, check_floating
from daemon.workloads.deploy.foreign_names import foreign_name_warnings
from daemon.workloads.deploy.images import NO_PINS, FindImage, Pins, check_origins, image_finder, note_images
from daemon.workloads.deploy.left_dependencies import check_dependencies_exist, check_no_endless_wait
from daemon.workloads.deploy.live_folders import (
    change_live_volume,
    is_earlier_copy,
    live_node_id,
    supersede,
    takes_live_volume,
)
from daemon.workloads.deploy.losses import losses_of
from daemon.workloads.deploy.networks import new_meta, plan_networks
from daemon.workloads.deploy.one_offs import create_one_off, reduce_to_one_off
from daemon.workloads.deploy.open_ports import open_port_warnings
from daemon.workloads.deploy.origin import merge_origins, same_project
from daemon.workloads.deploy.outside_callers import NO_CALLS, SeenCalls, outside_caller_warnings
from daemon.workloads.deploy.permission_checks import check_permissions, settle_confinement
from daemon.workloads.deploy.port_choice import chosen_ports, resolve_port_ranges
from daemon.workloads.deploy.services import ServiceChanges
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
from proto.rules.levels import LIFE_CYCLE_LEVEL
from raft.store import Store
from spec.app import DEFAULT_TENANT, SERVICES_MAX
from spec.http.files import all_files
from spec.problems import Diagnostics, KeyPath
from spec.selection import part_of
from spec.volumes.options import settle_volume_options
from spec.volumes.storage import volume_and_slots, with_explicit_file_system

Change = control.ServiceChange


def plan_deploy(
    draft: Draft,
    app: control.AppSpec,
    files: Sequence[objects.TaskFile] = (),
    origin: objects.Origin | None = None,
    checked: bool = False,
    images_to_build: Collection[str] | None = None,
    *,
    cipher: VariableCipher = NO_CIPHER,
    pins: Pins = NO_PINS,
    is_copy: bool = False,
    is_preview: bool = False,
    previews: Sequence[objects.Service] = (),
    renews_volumes: bool = False,
    recreates: bool = False,
    only: Collection[str] = (),
    no_dependencies: bool = False,
    all_values: bool = False,
    seen_calls: SeenCalls = NO_CALLS,
    granted: Sequence[objects.Permission] = (),
    rerun: Collection[str] = (),
    no_start: bool = False,
    one_off: control.RunOnceRequest | None = None,
) -> tuple[control.PlanAppReply, objects.App]:
    """Drafts a deploy, and returns the description of its changes and the app as it will be stored.

    `files`: the app's own secrets and configs, ready to be stored. `origin`: where the app's Compose files come from,
    if known. `checked`: the app has passed `check_app`. `images_to_build`: the images that the deploy would build;
    given only for `fairway plan`. `pins`: fixed digests for image names. `is_copy`: the app is meant to run beside
    another app from the same Compose files. `renews_volumes`: services get new anonymous volumes. `recreates`: services
    get new tasks, without the writable layers of the old ones. `only`: deploys these services and their dependencies,
    and leaves all others as they are. `no_dependencies`: leaves those dependencies too. `all_values`: the description
    hides no variable's value. `seen_calls`: who now calls the ports that the deploy leaves to the mesh.
    `granted`: permissions that the draft adds. `previews`: their services, once they have given up the app's host
    names. For `rerun`, `no_start` and `one_off`, see DeployAppRequest.

    Raises Refused: INVALID for a bad spec, CONFLICT for a port that another app publishes, EXHAUSTED if an address
    pool or the tenant's quota is used up, NOT_POSSIBLE while the app's volumes are being removed.
    """
    store = draft.store
    requested, network_warnings = resolve_builtin_networks(store, app, app.tenant or DEFAULT_TENANT)
    original = app
    app = resolve_port_ranges(store, requested, app.tenant or DEFAULT_TENANT, is_preview=is_preview)
    if not checked or app is not original:
        check_app(app)
    full_app = app = settle_volume_options(app, KeyPath(Diagnostics()))
    if one_off is not None:
        only, no_dependencies = [one_off.service], True
    if only:
        _check_partial_deploy(draft, app, only)
        requested = part_of(requested, only, no_dependencies=no_dependencies)
        app = part_of(app, only, no_dependencies=no_dependencies)
        if one_off is not None:
            reduce_to_one_off(app, one_off)
        elif no_dependencies:
            check_dependencies_exist(draft, app)
    app = resolved_app(store, app, app.tenant or DEFAULT_TENANT)
    check_floating(store, app, app.tenant or DEFAULT_TENANT)
    check_fixed_addresses(store, app)
    check_routes(store, app.tenant or DEFAULT_TENANT, app.name, app.services, whole_app=not only, changed=previews)
    app = settle_confinement(store, app)
    check_permissions(store, app, granted=granted)
    check_exports(store, app, app.tenant or DEFAULT_TENANT)
    _check_ipv6(store, app)
    check_hooks(store, app)
    find_image = image_finder(draft, app, pins, images_to_build or ())
    check_origins(store, app, images_to_build, find_image)
    deploy = _Deploy(draft, app, full_app, find_image, files, origin)
    check_zones(store, deploy.tenant, deploy.app)
    deploy.plan_tenant_and_app()
    plan_networks(draft, deploy.app, deploy.reply, only_new=one_off is not None)
    if only:
        deploy.reply.ClearField("networks_removed")  # the other services may use them
    deploy.plan_volumes(live_node_id(store, deploy.key, granted), only_new=one_off is not None)
    if one_off is not None:
        deploy.plan_one_off(one_off, cipher)
        return deploy.reply, deploy.stored_app
    ServiceChanges(
        draft,
        deploy.app,
        deploy.stored_app,
        deploy.reply,
        cipher,
        find_image,
        renews_volumes,
        recreated=(only or app.services) if recreates else (),
        starts_stopped=not no_start,
        keeps_others=bool(only),
        all_values=all_values,
        rerun=rerun,
        no_start=no_start,
    ).plan()
    if only and no_dependencies:
        check_no_endless_wait(draft, app)
    deploy.flag_other_project()
    plan_first_data(draft, deploy.stored_app)
    deploy.reply.losses.extend(losses_of(draft, deploy.stored_app, deploy.app.services, cipher, whole_app=not only))
    deploy.reply.warnings.extend(data_warnings(store, deploy.tenant, app.name, deploy.app.services, whole_app=not only))
    deploy.reply.warnings.extend(anonymous_warnings(draft))
    deploy.reply.warnings.extend(foreign_name_warnings(store, deploy.tenant, deploy.app))
    deploy.reply.warnings.extend(
        outside_caller_warnings(store, deploy.tenant, deploy.app, seen_calls, whole_app=not only)
    )
    deploy.reply.warnings.extend(renamed_volumes(store, deploy.tenant, app))
    deploy.reply.warnings.extend(() if is_copy else renamed_app(store, deploy.tenant, app, origin))
    deploy.reply.warnings.extend([*network_warnings, *chosen_ports(requested, app)])
    note_images(app, images_to_build, find_image, deploy.reply)
    deploy.reply.warnings.extend([*warnings_of(store, app), *zone_warnings(store, app)])
    deploy.reply.warnings.extend(open_port_warnings(store, deploy.tenant, app))
    deploy.reply.warnings.extend([*quota_warnings(store, app), *policy_warnings(app)])
    return deploy.reply, deploy.stored_app


def _check_partial_deploy(draft: Draft, app: control.AppSpec, only: Collection[str]) -> None:
    draft.require_feature_level(LIFE_CYCLE_LEVEL)
    if unknown := set(only).difference(app.services):
        raise Refused(f"app {app.name} has no service {min(unknown)[:64]!r}", Kind.NOT_FOUND)
    stored = draft.store.table(objects.Service).by("app", (app.tenant or DEFAULT_TENANT, app.name))
    if len({*app.services, *(existing.meta.name for existing in stored)}) > SERVICES_MAX:
        raise Refused(
            f"app {app.name} may get more than {SERVICES_MAX} services; deploy the whole file", Kind.EXHAUSTED
        )


def _check_ipv6(store: Store, app: control.AppSpec) -> None:
    if any(cluster.network.ipv6_prefix for cluster in store.table(objects.Cluster)):
        return
    for name in sorted(app.networks):
        if line := app.networks[name].ipv6_wanted_line:
            raise Refused(
                f"networks.{name}.enable_ipv6 (line {line}) is true, and this cluster has no IPv6: leave it out "
                "(a cluster has IPv6 unless it was made by `fairway init --ipv6-prefix none`)"
            )


def _has_data_outliving_app(app: control.AppSpec) -> bool:
    """Returns whether the app keeps data that its removal would not delete."""
    mounts = (mount for spec in app.services.values() for mount in spec.container.mounts if not mount.read_only)
    on_hosts = any(mount.kind in (objects.Mount.KIND_BIND, objects.Mount.KIND_REMOTE) for mount in mounts)
    volumes = app.volumes.values()
    return on_hosts or any(volume.external or volume.driver_options or volume.HasField("backup") for volume in volumes)


@dataclass
class _Deploy:
    draft: Draft
    app: control.AppSpec
    whole: control.AppSpec  # includes the file's services that are not deployed now
    find_image: FindImage
    files: Sequence[objects.TaskFile] = ()
    origin: objects.Origin | None = None
    other_project: bool = False
    reply: control.PlanAppReply = field(default_factory=control.PlanAppReply)
    stored_app: objects.App = field(default_factory=objects.App)

    def __post_init__(self) -> None:
        self.store = self.draft.store
        self.tenant = self.app.tenant or DEFAULT_TENANT
        self.key = (self.tenant, self.app.name)
        self._resolve_references()
        self._resolve_files()

    def _resolve_references(self) -> None:
        """Resolves external links, networks and volumes, shared networks and init images, in a copy of the app."""
        if any(link.external for spec in self.app.services.values() for link in spec.links):
            original = self.app
            self.app = control.AppSpec()
            self.app.CopyFrom(original)
            resolve_external_links(self.store, self.tenant, self.app)
        if any(spec.container.network_of or spec.container.network_shared for spec in self.whole.services.values()):
            original = self.app
            self.app = control.AppSpec()
            self.app.CopyFrom(original)
            settle_network_sharing(self.app, self.whole)
        with_init_tasks = [name for name in sorted(self.app.services) if self.app.services[name].container.init_tasks]
        if with_init_tasks or names_external(self.app):
            original = self.app
            self.app = control.AppSpec()
            self.app.CopyFrom(original)
        if names_external(self.app):
            resolve_external(self.store, self.tenant, self.app)
        for name in with_init_tasks:
            before = self.store.table(objects.Service).unique("name", (*self.key, name))
            previous_container = before.spec.container if before is not None else None
            resolve_init_images(self.find_image, self.app.services[name].container, previous_container)

    def _resolve_files(self) -> None:
        """Resolves the versions of secrets and configs, in a copy of the app."""
        if any(all_files(spec) for spec in self.app.services.values()):
            original = self.app
            self.app = control.AppSpec()
            self.app.CopyFrom(original)
            app_files = AppFiles(
                self.draft, self.tenant, self.app.name, self.files, _has_data_outliving_app(self.whole)
            )
            for name in sorted(self.app.services):
                app_files.settle(self.app.services[name])
            self.reply.warnings.extend(app_files.warnings(self.app.services))

    def plan_tenant_and_app(self) -> None:
        if self.store.table(objects.Tenant).unique("name", self.tenant) is None:
            tenant = objects.Tenant(meta=new_meta(self.draft, self.tenant, self.tenant))
            self.draft.create(tenant)
        before = self.store.table(objects.App).unique("name", self.key)
        if before is None:
            self.stored_app.meta.CopyFrom(new_meta(self.draft, self.tenant, self.app.name))
            self.stored_app.generation = 1
            if self.origin is not None:
                self.stored_app.origin.CopyFrom(self.origin)
            self.draft.create(self.stored_app)
        else:
            self.stored_app.CopyFrom(before)
            self.stored_app.generation += 1
            if self.origin is not None:
                self._update_origin(self.origin)
            self.draft.update(self.stored_app)

    def _update_origin(self, origin: objects.Origin) -> None:
        services = self.store.table(objects.Service).by("app", self.key)
        running = {service.meta.name: service.spec for service in services if belongs_to_app(service)}
        stored_origin = self.stored_app.origin
        self.other_project = not same_project(stored_origin, origin, running, self.whole.services)
        self.stored_app.origin.CopyFrom(origin if self.other_project else merge_origins(stored_origin, origin))

    def flag_other_project(self) -> None:
        """Flags the reply if a different project changes or removes services. Only adding some is harmless."""
        harmless = (Change.UNCHANGED, Change.CREATE)
        self.reply.other_project = self.other_project and any(
            change.action not in harmless for change in self.reply.changes
        )

    def plan_one_off(self, request: control.RunOnceRequest, cipher: VariableCipher) -> None:
        name = create_one_off(self.draft, self.app, request, self.find_image, cipher).meta.name
        self.reply.changes.add(action=Change.CREATE, service=name, replicas_after=1)
        self.reply.other_project = self.other_project  # it would work on the other project's volumes

    def plan_volumes(self, live_node_id: str, *, only_new: bool) -> None:
        """`live_node_id` is the host of the app's live folder, if it has one."""
        if not self.app.volumes:
            return
        table = self.store.table(objects.Volume)
        draft = self.draft
        for name in sorted(self.app.volumes):
            spec = self.app.volumes[name]
            before = table.unique("name", (*self.key, name))
            if spec.external or (spec.live_path and not takes_live_volume(self.app, name, live_node_id)):
                continue
            if spec.live_path and before is not None and is_earlier_copy(before):
                supersede(draft, before, self.app)
                if not only_new:
                    change_policy(draft, before, self.app, self.reply)
                continue
            check_shared_name(table, self.tenant, self.app.name, name, spec.shared_name)
            check_policy(self.store, self.tenant, name, spec)
            if before is None:
                self.draft.create(
                    objects.Volume(
                        meta=new_meta(draft, self.tenant, name, spec.labels),
                        app=self.app.name,
                        driver_options=spec.driver_options,
                        storage=with_explicit_file_system(spec.storage) if spec.HasField("storage") else None,
                        shared_name=spec.shared_name,
                        seeded=spec.seeded,
                        backup=policy_of(spec),
                        live_path=spec.live_path,
                        node_id=live_node_id if spec.live_path else "",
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
            if only_new:
                if spec.live_path and before.node_id != live_node_id:  # the app had lost its folder
                    change_live_volume(draft, draft.edit(before), self.app, live_node_id)
                continue
            if before.driver_options != spec.driver_options:
                self.reply.warnings.append(f"volume {name} exists already and keeps the options that it has")
            volume = draft.edit(before)
            if before.live_path or spec.live_path:
                change_live_volume(draft, volume, self.app, live_node_id)
            volume.superseded_by = ""
            volume.shared_name = spec.shared_name
            volume.seeded = before.seeded or spec.seeded  # seeded: filled with files from the project's folder
            if spec.HasField("storage") or before.HasField("storage"):
                self._change_storage(draft, before)
            change_policy(draft, before, self.app, self.reply)
        check_volumes(self.store, self.tenant, len(self.reply.volumes_created))

    def _change_storage(self, draft: Draft, volume: objects.Volume) -> None:
        """Applies the file's storage settings to a volume and its per-slot volumes."""
        name = volume.meta.name
        for before in volume_and_slots(volume, self.store.table(objects.Volume).by("app", self.key)):
            if before.meta.name == name or before.meta.name not in self.app.volumes:
                self.reply.warnings.extend(change_storage(draft, before, self.app.volumes[name].storage, volume))
                if draft.edit(before).storage != before.storage:
                    self.reply.volumes_changed.append(before.meta.name)
