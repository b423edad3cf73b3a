"""Takes all services of an app back to an earlier release, in one transaction. Pure.

Volumes stay as they are. So does what has changed since without a deploy: the replicas of a service that was scaled,
and the versions of secrets that the app's Compose files do not contain.

Jobs and migrations that would run again are *skipped* unless the request asks for them: they are restored, but not run.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field

from daemon.leader.orchestration.services.revisions import missing_parts, start_rollout
from daemon.leader.orchestration.services.secrets import newest_of, versions_of
from daemon.node.errors import Kind, Refused
from daemon.node.identity.variable_sealing import VariableCipher
from daemon.state.draft import Draft
from daemon.state.images import app_scopes, digests_of, image_of_digest, is_to_be_pulled_again, project_file_digests
from daemon.state.network.grants import check_address_grants
from daemon.state.network.routes import check_routes
from daemon.state.releases import (
    find_release,
    first_number,
    previous_release,
    releases_of,
    require_specs,
    services_of,
)
from daemon.state.tasks.lifespan import Lifespan, awaited_names, lifespan_of
from daemon.state.tasks.services import external_name, is_global, is_job
from daemon.state.volumes.anonymous_changes import anonymous_warnings
from daemon.state.volumes.data_changes import data_warnings
from daemon.state.volumes.renames import current_names, follow_renames
from daemon.workloads.commands.quotas import quota_warnings
from daemon.workloads.commands.restart import with_restart
from daemon.workloads.deploy.diff import spec_changes
from daemon.workloads.deploy.exports import check_exports
from daemon.workloads.deploy.external_addresses import check_fixed_addresses, check_floating
from daemon.workloads.deploy.networks import plan_networks
from daemon.workloads.deploy.permission_checks import check_earlier_versions
from daemon.workloads.deploy.services import ServiceChanges
from daemon.workloads.deploy.spec_resolution import resolve_replicas
from daemon.workloads.deploy.switch import protections_of
from daemon.workloads.deploy.zones import settle_slots
from daemon.workloads.images.allowed_registries import check_origin, origin_of
from daemon.workloads.previews.checks import check_earlier_routes
from daemon.workloads.previews.routes import plan_giving_way, previews_giving_way
from daemon.workloads.releases.record import plan_release
from daemon.workloads.releases.variables import keep_variables, variable_warnings
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.releases_pb2 import KeptVariables, Release, ReleasedService
from raft.store import Store
from spec.http.files import all_files

WARNINGS_KEPT_MAX = 20


@dataclass(frozen=True)
class Rollback:
    """Describes a request for a rollback. `actor` is empty for an automatic rollback."""

    to_release: int = 0
    run_jobs: bool = False
    actor: str = ""
    newest_secrets: bool = False
    kept_variables: KeptVariables = field(default_factory=KeptVariables)


def plan_rollback(
    draft: Draft, stored: objects.App, rollback: Rollback, cipher: VariableCipher
) -> tuple[control.PlanAppReply, objects.App]:
    """Drafts the rollback as a new release, and returns its changes and the app. Raises Refused."""
    store = draft.store
    reply = control.PlanAppReply()
    current = find_release(store, stored)
    target = cipher.opened(require_specs(rollback_target(store, stored, rollback.to_release)))
    running = {name: cipher.opened(service) for name, service in services_of(store, stored).items()}
    app = _app_of(target)
    present_specs = {name: service.spec for name, service in running.items()}
    keep_variables(app.services, present_specs, rollback.kept_variables)
    renames = current_names(store, app.tenant, app.name, app.services.values())
    for name in sorted(app.services):
        for old_name, new_name in follow_renames(app.services[name], renames).items():
            reply.warnings.append(f"volume {old_name} was renamed, so {name} mounts {new_name}")
        reply.warnings.extend(_choose_file_versions(store, target, app.services[name], running.get(name), rollback))
        _refresh_external_networks(store, target, app.services[name])
        _choose_replicas(store, name, app.services[name], running.get(name), current.services.get(name))
        reply.warnings.extend(_lost_protections(name, app.services[name], running.get(name)))
    _check(store, app, target, running)
    previews = [] if stored.lifetime_ms else previews_giving_way(store, app)
    check_routes(store, app.tenant, app.name, app.services, changed=previews)
    if stored.lifetime_ms:
        check_earlier_routes(store, app)
    version = f"release {target.number}"
    reply.warnings.extend(variable_warnings(app.services, present_specs, rollback.kept_variables, version))
    reply.warnings.extend([*data_warnings(store, app.tenant, app.name, app.services), *quota_warnings(store, app)])
    if target.state == Release.STATE_FAILED:
        reply.warnings.append(f"release {target.number} had failed: {target.message}")
    after = draft.edit(stored)
    after.generation += 1
    release = Release(actor=rollback.actor, back_to=first_number(target))
    if target.HasField("commit"):
        release.commit.CopyFrom(target.commit)
    skipped_names = set() if rollback.run_jobs else _runs_to_skip(app, target, running)
    for name in sorted(app.services):
        spec = app.services[name]
        released = release.services[name]
        released.spec.CopyFrom(spec)
        released.spec.replicas = target.services[name].spec.replicas
        released.completed = target.services[name].completed
        if name in skipped_names and not is_job(spec):
            spec.replicas = 0
    plan_networks(draft, app, reply)
    _RollbackChanges(draft, app, after, reply, cipher, is_rollback=True, target=target, skipped=skipped_names).plan()
    reply.warnings.extend([*_interruption_warnings(draft, running), *anonymous_warnings(draft)])
    reply.services_skipped.extend(sorted(skipped_names))
    reply.warnings[:] = dict.fromkeys(reply.warnings)
    release.warnings.extend(reply.warnings[:WARNINGS_KEPT_MAX])
    draft.edit(current).rolled_back = True
    plan_release(draft, after, reply, release, cipher)
    reply.warnings.extend(plan_giving_way(draft, previews))
    return reply, after


def rollback_target(store: Store, app: objects.App, number: int) -> Release:
    """Returns the release with this number, or for 0 the last one that worked. Raises Refused."""
    if number:
        return find_release(store, app, number)
    releases = releases_of(store, app)
    name = app.meta.name
    if (previous := previous_release(releases)) is None:
        hint = f"; choose one from `fairway history {name}` with --to" if releases[1:] else ""
        raise Refused(f"{name} has no earlier release that worked{hint}", Kind.NOT_POSSIBLE)
    return previous


def _app_of(release: Release) -> control.AppSpec:
    app = control.AppSpec(name=release.app, tenant=release.meta.tenant, networks=release.networks)
    for name, released in release.services.items():
        app.services[name].CopyFrom(released.spec)
        app.service_labels[name].values.update(released.labels)
    return app


def _choose_file_versions(
    store: Store, release: Release, spec: objects.ServiceSpec, running: objects.Service | None, rollback: Rollback
) -> Iterator[str]:
    """Chooses the versions of the secrets and configs in `spec`, in place.

    Those that an operator created or the cluster generated stay at their current versions, since an old password no
    longer works. Yields a warning for each secret from the app's Compose files that goes back to an older version.
    """
    current_mounts = {(file.kind, file.name): file for file in all_files(running.spec)} if running is not None else {}
    for mount in all_files(spec):
        file = store.get(objects.TaskFile, mount.file_id)
        current_mount = current_mounts.get((mount.kind, mount.name))
        if file is not None and file.app == release.app and not file.generated:
            if mount.kind != objects.FILE_KIND_SECRET:
                continue
            if rollback.newest_secrets:
                versions = versions_of(store, release.meta.tenant, mount.kind, mount.name)
                newest_version = [version for version in versions if version.app == release.app][-1]
                mount.file_id = newest_version.meta.id
                mount.version = newest_version.version
            elif current_mount is not None and current_mount.version > mount.version:
                yield (
                    f"secret {mount.name} goes back to version {mount.version}; if a database has the newer value "
                    f"already, run: fairway rollback {release.app} --to {release.number} --newest-secrets"
                )
        elif current_mount is not None:
            mount.file_id = current_mount.file_id
            mount.version = current_mount.version
        elif (newest := newest_of(store, release.meta.tenant, mount.kind, mount.name)) is not None:
            is_same_owner = newest.app in ("", release.app) or (file is not None and file.app == newest.app)
            if is_same_owner:  # else another app has taken the name since
                mount.file_id = newest.meta.id
                mount.version = newest.version


def _refresh_external_networks(store: Store, release: Release, spec: objects.ServiceSpec) -> None:
    """Updates, in place, the ids of external networks that were removed and created again under the same name."""
    table = store.table(objects.Network)
    for name in [name for name, identifier in spec.external_networks.items() if identifier not in table]:
        key = release.meta.tenant, release.networks.get(name, objects.NetworkSpec()).shared_name
        matches = [existing for existing in table if (existing.meta.tenant, external_name(existing)) == key]
        if len(matches) == 1:
            spec.external_networks[name] = matches[0].meta.id


def _choose_replicas(
    store: Store,
    name: str,
    spec: objects.ServiceSpec,
    running: objects.Service | None,
    released: ReleasedService | None,
) -> None:
    was_scaled = running is not None and released is not None and running.spec.replicas != released.spec.replicas
    has_plain_count = not (is_job(spec) or is_global(spec) or spec.zones.counts)
    if (
        running is not None
        and was_scaled
        and has_plain_count
        and running.spec.kind == spec.kind
        and not running.skipped
    ):
        spec.replicas = running.spec.replicas
    resolve_replicas(running, spec)
    if spec.zones.slots:
        spec.zones.ClearField("slots")
    settle_slots(store, name, running, spec)


def _lost_protections(name: str, spec: objects.ServiceSpec, running: objects.Service | None) -> Iterator[str]:
    if running is not None:
        for current in running.spec.http.routes:
            for old_route in spec.http.routes:
                same_requests = (old_route.hosts, old_route.path) == (current.hosts, current.path)
                if same_requests and protections_of(current) - protections_of(old_route):
                    location = ", ".join(current.hosts) + current.path or "all names"
                    yield f"the route of {name} for {location} loses the TLS, login or address limit that it has now"


def _interruption_warnings(draft: Draft, running: Mapping[str, objects.Service]) -> Iterator[str]:
    removed = {service.meta.name for service in draft.changed(objects.Service).values() if service and service.removing}
    migrations = awaited_names(service.spec for service in running.values())
    for name in sorted(running.keys() & removed):
        has_end = lifespan_of(running[name].spec, is_awaited=name in migrations) is not Lifespan.SERVER
        tasks = draft.tasks_of(running[name].meta.id)
        if has_end and any(task.status.state == objects.TASK_STATE_RUNNING for task in tasks):
            yield f"{name} is stopped before its end, since the earlier release does not have it"


def _check(store: Store, app: control.AppSpec, target: Release, running: Mapping[str, objects.Service]) -> None:
    """Checks that all that the release needs still exists and is still allowed. Raises Refused."""
    if any(volume.removing for volume in store.table(objects.Volume).by("app", (app.tenant, app.name))):
        raise Refused(f"volumes of {app.name} are being removed; try again when they are gone", Kind.NOT_POSSIBLE)
    scopes = app_scopes(store, app.tenant, app.name)
    in_use = {digest for service in running.values() for digest in digests_of(service)}
    for name in sorted(app.services):
        spec = app.services[name]
        service = objects.Service(app=app.name, spec=spec, image_digest=target.services[name].image_digest)
        service.meta.tenant = app.tenant
        missing = missing_parts(store, service, networks=app.networks)
        for digest in sorted(digests_of(service) - in_use):
            is_files = digest in project_file_digests(spec.container)
            if (image := image_of_digest(store, scopes, digest)) is None:
                missing.append("its project files" if is_files else f"image {digest}")
            elif is_to_be_pulled_again(store, image):
                raise Refused(
                    f"no host has image {image.meta.name} of release {target.number}, and the leader has not yet "
                    f"pulled it again; try `fairway image pull {origin_of(image)}@{digest}`",
                    Kind.NOT_POSSIBLE,
                )
            elif not is_files:
                check_origin(store, app.tenant, f"image {image.meta.name} of release {target.number}", origin_of(image))
        if missing:
            raise Refused(
                f"service {name} of release {target.number} needs what is no longer in the cluster: "
                f"{', '.join(missing)}; deploy the older files instead",
                Kind.NOT_POSSIBLE,
            )
    check_earlier_versions(store, app, running)
    check_address_grants(store, app.tenant, app.services)
    check_floating(store, app, app.tenant)
    check_fixed_addresses(store, app)
    check_exports(store, app, app.tenant)


def _runs_to_skip(app: control.AppSpec, target: Release, running: Mapping[str, objects.Service]) -> set[str]:
    """Returns the services that run to their end for each version, as a migration does, and would now run again."""
    migrations = awaited_names(app.services.values())
    names = set()
    for name, spec in app.services.items():
        released = target.services[name]
        lifespan = lifespan_of(spec, is_awaited=name in migrations, has_completed=released.completed)
        can_be_skipped = is_job(spec) or not is_global(spec)  # a global service has no replicas to set to 0
        runs_per_version = lifespan not in (Lifespan.SERVER, Lifespan.SCHEDULED)
        if runs_per_version and can_be_skipped and not _has_version(running.get(name), spec, released.image_digest):
            names.add(name)
    return names


def _has_version(service: objects.Service | None, spec: objects.ServiceSpec, image_digest: str) -> bool:
    if service is None or service.skipped or service.image_digest != image_digest:
        return False
    reasons, _ = spec_changes(service.spec, with_restart(service.spec, spec))
    return service.spec.replicas == spec.replicas and not reasons


@dataclass(kw_only=True)
class _RollbackChanges(ServiceChanges):
    target: Release
    skipped: set[str] = field(default_factory=set)

    def digest(self, name: str, before: objects.Service | None) -> str:
        spec = self.app.services[name]
        released = self.target.services[name]
        if released.image_digest or before is None or before.spec.container.image != spec.container.image:
            return released.image_digest
        return before.image_digest

    def is_skipped(self, name: str) -> bool:
        return name in self.skipped

    def further_reasons(self, before: objects.Service, after: objects.Service) -> list[str]:
        return []

    def start_rollout(self, before: objects.Service, after: objects.Service, reasons: list[str]) -> None:
        back_to = self.target.services[after.meta.name].generation
        reason = f"back to release {self.target.number}"
        start_rollout(before, after, [reason], self.draft.now_unix_ms, back_to, len(self.app.services))
        after.rollout.of_app = True
