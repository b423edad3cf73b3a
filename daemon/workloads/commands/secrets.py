"""Plans changes to secrets and configs, and picks the versions that a deployed app gets.

Pure: secrets arrive already encrypted (daemon/node/identity/file_sealing.py).

A *file* here is a secret or a config; each of its versions is one `TaskFile`. A *prepared* file is one from the request
that is ready to be stored. A *generated* secret has a random value that the cluster chose.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from copy import deepcopy
from dataclasses import dataclass, field

from daemon.leader.orchestration.services.revisions import same_tasks, start_rollout
from daemon.leader.orchestration.services.rollout import rollout_unfinished
from daemon.leader.orchestration.services.secrets import files_of, mounted_files, newest_of, versions_of
from daemon.node.errors import Kind, Refused
from daemon.node.identity.file_sealing import FINGERPRINT_BYTES, same_content
from daemon.state.draft import Draft
from daemon.state.files import format_file_kind
from daemon.state.tasks.lifecycle import alive, generations_in_force, gone, named_volumes
from daemon.state.tasks.services import is_job
from daemon.state.tasks.spec import spec_of
from daemon.state.transitions import with_present_secrets
from daemon.state.withdrawn_uses import Withdrawal, use_name, withdrawals
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.rules.levels import WORKLOADS_LEVEL
from raft.derived import Groups
from raft.store import Store
from raft.view import caller_view, unfiltered
from spec.app import DEFAULT_TENANT
from spec.files import content_problem, file_name_problem
from spec.http.files import all_files, proxy_files

DEPLOY_BYTES_MAX = 1 << 20  # new content in one deploy, which must fit in one transaction
FILES_MAX = 5_000  # versions of all files of one tenant


def check_file(kind: int, name: str, content: bytes) -> None:
    """Validates a secret or config. Raises Refused, without revealing the content."""
    kind_name = format_file_kind(kind)
    if kind not in (objects.FILE_KIND_SECRET, objects.FILE_KIND_CONFIG):
        raise Refused("the request names neither a secret nor a config")
    if problem := file_name_problem(name) or content_problem(content):
        raise Refused(f"{kind_name} {name}: {problem}")


@dataclass
class AppFiles:
    """Resolves the version of each secret and config of an app, and creates the new versions."""

    draft: Draft
    tenant: str
    app: str
    prepared: Sequence[objects.TaskFile]
    has_outside_data: bool = False  # the app writes to more than its own volumes
    _versions: dict[tuple[int, str], objects.TaskFile] = field(default_factory=dict)
    _new_bytes: int = 0

    def settle(self, spec: objects.ServiceSpec) -> None:
        """Sets the versions in a spec, in place. Raises Refused: NOT_FOUND for a file that is not in the cluster,
        CONFLICT for a name that has another owner."""
        if all_files(spec):
            self.draft.require_feature_level(WORKLOADS_LEVEL)
        for mount in all_files(spec):
            version = self._version(mount)
            mount.file_id = version.meta.id
            mount.version = version.version

    def warnings(self, specs: Mapping[str, objects.ServiceSpec]) -> Iterator[str]:
        """Warns where a new generated secret may take the place of a password that a database has."""
        new_names = [
            name for (_, name), version in self._versions.items() if version.generated and version.version == 1
        ]
        table = self.draft.store.table(objects.TaskFile)
        new_names = [name for name in new_names if not table.by("name", (self.tenant, objects.FILE_KIND_SECRET, name))]
        if not new_names:
            return
        app_files = (
            file for file in table.grouped(_tenant_of, self.tenant) if file.app == self.app and not file.in_trash
        )
        dropped_names = {
            file.meta.name for file in app_files if file.generated and (file.kind, file.meta.name) not in self._versions
        }
        for name in sorted(dropped_names):
            yield (
                f"secret {new_names[0]} gets a new value, and {name} is no longer used; if a database has that "
                f"password, keep it with `name: {name}`"
            )
        volumes = {
            volume.meta.name for volume in self.draft.store.table(objects.Volume).by("app", (self.tenant, self.app))
        }
        if not dropped_names:
            for name in sorted(specs):
                has_data = specs[name].external_volumes or volumes.intersection(named_volumes(specs[name]))
                if has_data and any(file.name in new_names for file in specs[name].container.files):
                    yield (
                        f"service {name} has data and gets a newly generated secret; if that is the password "
                        "of its database, change it there too"
                    )

    def _version(self, mount: objects.FileMount) -> objects.TaskFile:
        key = (mount.kind, mount.name)
        version = self._versions.get(key)
        if version is None:
            prepared_file = next((file for file in self.prepared if (file.kind, file.meta.name) == key), None)
            version = self._versions[key] = (
                self._external_version(mount) if prepared_file is None else self._create_app_version(prepared_file)
            )
        return version

    def _external_version(self, mount: objects.FileMount) -> objects.TaskFile:
        newest = newest_of(self.draft.store, self.tenant, mount.kind, mount.name)
        if newest is None:
            kind_name = format_file_kind(mount.kind)
            raise Refused(
                f"there is no {kind_name} {mount.name} in the cluster: "
                f"`fairway {kind_name} create {mount.name} FILE` makes it",
                Kind.NOT_FOUND,
            )
        self.draft.check(newest)
        return newest

    def _create_app_version(self, prepared: objects.TaskFile) -> objects.TaskFile:
        kind_name = format_file_kind(prepared.kind)
        name = prepared.meta.name
        versions = versions_of(self.draft.store, self.tenant, prepared.kind, name)
        newest = next(reversed(versions), None)
        current = self._current_version(versions)
        prepared.outlives_app = prepared.generated and self.has_outside_data
        if current is not None and prepared.generated:  # an existing value is kept, not generated again
            edited_version = self.draft.edit(
                current if current is newest else create_version(self.draft, current, newest, self.app)
            )
            edited_version.generated = True
            edited_version.outlives_app = edited_version.outlives_app or prepared.outlives_app
            return edited_version
        if current is not None and current.generated and not same_content(current, prepared):
            raise Refused(
                f"{kind_name} {name} was generated, and its value would be lost; change the password where it is used, "
                f"run `fairway {kind_name} rotate {name} FILE`, and deploy again",
                Kind.NOT_POSSIBLE,
            )
        if current is not None and current.generated:
            edited_version = self.draft.edit(current)
            edited_version.generated = edited_version.outlives_app = False
        if current is not None and same_content(current, prepared) and current.meta.labels == prepared.meta.labels:
            self.draft.check(current)
            return current
        self._new_bytes += prepared.size_bytes
        if self._new_bytes > DEPLOY_BYTES_MAX:
            raise Refused(
                f"the app's secrets and configs are more than {DEPLOY_BYTES_MAX} bytes of new content at once: make "
                f"some of them with `fairway {kind_name} create` and say external: true"
            )
        return create_version(self.draft, prepared, newest, self.app)

    def _current_version(self, versions: Sequence[objects.TaskFile]) -> objects.TaskFile | None:
        """Returns the version that the app has, which after a rollback is not the newest.

        Raises Refused if the name has another owner. A name counts as free if only another app's earlier releases use
        it.
        """
        if not versions:
            return None
        newest = versions[-1]
        services = self.draft.store.table(objects.Service)
        if newest.app == self.app:
            app_versions = [] if newest.generated else [version for version in versions if version.app == self.app]
            specs = (service.spec for service in services.by("app", (self.tenant, self.app)) if not service.removing)
            mounted_ids = {mount.file_id for spec in specs for mount in all_files(spec)}
            return next((file for file in reversed(app_versions) if file.meta.id in mounted_ids), newest)
        users = (
            user
            for version in versions
            if version.app != self.app
            for user in services.grouped(files_of, version.meta.id)
        )
        if newest.app and not newest.generated and not any(users):
            return None
        owner = f"of app {newest.app}" if newest.app else "an operator's"
        advice = "remove it from that app" if newest.app else "make it external: true"
        raise Refused(
            f"{format_file_kind(newest.kind)} {newest.meta.name} is {owner} already: give the app's own another name, "
            f"or {advice}",
            Kind.CONFLICT,
        )


def plan_create_file(
    draft: Draft, prepared: objects.TaskFile, request: control.CreateFileRequest
) -> control.CreateFileReply:
    """Creates a secret or config, or a new version, which its services get through new tasks. Raises Refused."""
    reply = control.CreateFileReply()
    tenant = prepared.meta.tenant
    kind = prepared.kind
    name = prepared.meta.name
    kind_name = format_file_kind(kind)
    newest = newest_of(draft.store, tenant, kind, name)
    if not request.new_version and newest is not None:
        change = "; a new version of it: `fairway secret rotate`" if kind == objects.FILE_KIND_SECRET else ""
        raise Refused(f"there is a {kind_name} {name} already{change}", Kind.CONFLICT)
    if request.new_version and newest is None:
        files = (
            file for file in draft.store.table(objects.TaskFile) if (file.meta.tenant, file.kind) == (tenant, kind)
        )
        app_file_names = sorted({file.meta.name for file in files if file.meta.name == f"{file.app}_{name}"})
        hint = f" (did you mean {' or '.join(app_file_names[:2])}?)" if app_file_names else ""
        raise Refused(f"there is no {kind_name} {name}{hint}; `fairway {kind_name} create` makes it", Kind.NOT_FOUND)
    if newest is not None and newest.app and not newest.generated:
        raise Refused(_owned_by_app_message(newest), Kind.NOT_POSSIBLE)
    if draft.store.table(objects.Tenant).unique("name", tenant) is None:
        if tenant != DEFAULT_TENANT:
            raise Refused(f"there is no tenant {tenant}", Kind.NOT_FOUND)
        draft.create(objects.Tenant(meta=objects.Meta(id=draft.new_id(), name=tenant, format=1)))
    if newest is not None and not prepared.meta.labels:
        prepared.meta.labels.update(newest.meta.labels)
    if newest is not None:
        prepared.generated = newest.generated
        prepared.outlives_app = newest.outlives_app
    created_version = create_version(draft, prepared, newest, newest.app if newest is not None else "")
    reply.file.CopyFrom(redacted(created_version))
    if newest is not None and not request.keep_services:
        reply.services.extend(move_services(draft, created_version, newest.version))
        reply.warnings.extend(
            f"{each.service.app}/{each.service.meta.name} keeps the old value, since the {kind_name} was taken out of "
            f"the grant of {each.account}; to give it the new one, deploy that app, or grant the use again first"
            for each in _withheld(draft, created_version)
        )
    return reply


def _withheld(draft: Draft, file: objects.TaskFile) -> list[Withdrawal]:
    """Returns the services that get no new version of the file."""
    return [
        each
        for each in withdrawals(draft.store, draft.now_unix_ms)
        if (each.service.meta.tenant, each.use) == (file.meta.tenant, use_name(file)) and not each.is_granted_to_others
    ]


def _tenant_of(file: objects.TaskFile) -> tuple[str]:
    return (file.meta.tenant,)


def create_version(
    draft: Draft, prepared: objects.TaskFile, newest: objects.TaskFile | None, app: str
) -> objects.TaskFile:
    tenant = prepared.meta.tenant
    table = unfiltered(draft.store).table(objects.TaskFile)
    if len(table.derived(Groups, _tenant_of).ids.get(tenant, ())) >= FILES_MAX:
        raise Refused(f"tenant {tenant} has {FILES_MAX} versions of secrets and configs already", Kind.EXHAUSTED)
    new_version = deepcopy(prepared)
    new_version.meta.id = draft.new_id()
    new_version.app = app
    new_version.fingerprint = prepared.fingerprint[:FINGERPRINT_BYTES]
    new_version.meta.version = 0  # `prepared` may be a stored version
    new_version.version = newest.version + 1 if newest is not None else 1
    draft.create(new_version)
    return new_version


def move_services(draft: Draft, file: objects.TaskFile, before: int) -> list[str]:
    """Switches the services that use a file to its new version, and returns the names of those with new tasks."""
    reason = f"{format_file_kind(file.kind)} {file.meta.name}: version {before} -> {file.version}"
    service_names = []
    # The name may have been another app's before, whose services must not get the present owner's value.
    versions = versions_of(draft.store, file.meta.tenant, file.kind, file.meta.name)
    foreign_ids = {version.meta.id for version in versions if version.app != file.app}
    withheld_ids = {each.service.meta.id for each in _withheld(draft, file)}
    users = [
        service
        for service in draft.store.table(objects.Service)
        if not service.removing and service.meta.tenant == file.meta.tenant and _mounts(service, file, foreign_ids)
        if not service.spec.job.once  # a new version would run its command again
        if service.meta.id not in withheld_ids
    ]
    for service in draft.store.table(objects.Service).where(rollout_unfinished):
        may_move = service.meta.tenant == file.meta.tenant and service.meta.id not in withheld_ids
        moves = may_move and _move_serving_revisions(draft, service, file, foreign_ids)
        service_names += [f"{service.app}/{service.meta.name}"] * moves
    for service in users:
        after = draft.edit(service)
        for mount in _mounts(after, file, foreign_ids):
            mount.file_id = file.meta.id
            mount.version = file.version
        # If the container is unchanged, only the service's routes use the file.
        needs_new_tasks = after.spec.container != service.spec.container
        if needs_new_tasks and is_job(after.spec):
            after.generation += 1
            if service.transition.kept_generation == service.generation:
                after.transition.kept_generation = after.generation
        elif needs_new_tasks:
            start_rollout(service, after, [reason], draft.now_unix_ms, together=len(users))
            after.rollout.released = service.transition.retiring and not rollout_unfinished(service)
            # A new secret skips the canary steps, unless that would also skip them for an unfinished rollout's code.
            if file.kind == objects.FILE_KIND_SECRET and not rollout_unfinished(service):
                after.rollout.step = len(after.spec.rollout.steps)
        if needs_new_tasks:
            service_names.append(f"{service.app}/{service.meta.name}")
    return sorted(set(service_names))


def _move_serving_revisions(
    draft: Draft, service: objects.Service, file: objects.TaskFile, excluded_ids: set[str]
) -> bool:
    """Gives a secret to the earlier revisions that still have tasks during an update, and returns whether any uses it.

    If the update is only an earlier rotation, the old tasks keep their value, since it is the one to go back to.
    """
    if file.kind != objects.FILE_KIND_SECRET or service.removing:
        return False
    generations = generations_in_force(draft.tasks_of(service.meta.id))
    is_used = False
    for index, revision in enumerate(service.revisions):
        with_secrets, rotated_name = with_present_secrets(draft.store, service, revision)
        if revision.generation not in generations or (rotated_name and same_tasks(with_secrets, service)):
            continue
        for number, mount in enumerate(revision.spec.container.files):
            if (mount.kind, mount.name) == (file.kind, file.meta.name) and mount.file_id not in excluded_ids:
                edited_mount = draft.edit(service).revisions[index].spec.container.files[number]
                edited_mount.file_id = file.meta.id
                edited_mount.version = file.version
                is_used = True
    return is_used


def _mounts(service: objects.Service, file: objects.TaskFile, excluded_ids: set[str]) -> list[objects.FileMount]:
    mounts = (*all_files(service.spec), *proxy_files(service.transition.kept_http))
    matches = (mount for mount in mounts if (mount.kind, mount.name) == (file.kind, file.meta.name))
    return [mount for mount in matches if mount.file_id not in excluded_ids]


def plan_remove_file(draft: Draft, tenant: str, kind: objects.FileKind.ValueType, name: str) -> objects.TaskFile:
    """Deletes all versions of a file. Raises Refused while a service or a task uses one."""
    versions = versions_of(caller_view(draft.store), tenant, kind, name)
    kind_name = format_file_kind(kind)
    if not versions:
        raise Refused(f"there is no {kind_name} {name}; `fairway {kind_name} ls` lists them", Kind.NOT_FOUND)
    newest = versions[-1]
    users = sorted({user for file in versions for user in users_of(draft.store, file)})
    if newest.app and not newest.outlives_app and (users or newest.generated):
        raise Refused(_owned_by_app_message(newest), Kind.NOT_POSSIBLE)
    if users:
        raise Refused(f"{kind_name} {name} is in use by {', '.join(users)}; deploy without it first", Kind.NOT_POSSIBLE)
    ids = {file.meta.id for file in versions}
    for task in draft.store.table(objects.Task):
        if not gone(task) and ids & {mount.file_id for mount in spec_of(task).container.files}:
            raise Refused(
                f"{kind_name} {name} is in use by task {task.app}/{task.meta.name}, which has not ended yet; try again",
                Kind.NOT_POSSIBLE,
            )
    for file in versions:
        draft.delete(file)
    return redacted(newest)


def list_files(store: Store, tenant: str, kind: objects.FileKind.ValueType, name: str) -> list[control.FileView]:
    """Lists all versions of one file, newest first; or, without a name, the newest of each file, by tenant and name.
    Raises Refused."""
    if name:
        files = versions_of(store, tenant, kind, name)[::-1]
        if not files:
            raise Refused(
                f"there is no {format_file_kind(kind)} {name}; `fairway {format_file_kind(kind)} ls` lists them",
                Kind.NOT_FOUND,
            )
    else:
        newest: dict[tuple[str, str], objects.TaskFile] = {}
        for file in store.table(objects.TaskFile):
            key = (file.meta.tenant, file.meta.name)
            if file.kind == kind and not file.in_trash and (key not in newest or newest[key].version < file.version):
                newest[key] = file
        files = [newest[key] for key in sorted(newest)]
    views = [
        control.FileView(file=redacted(file, content=bool(name)), services=users_of(store, file)) for file in files
    ]
    for view in views:  # tasks keep an earlier version while their service's update waits or fails
        tasks = store.table(objects.Task).grouped(mounted_files, view.file.meta.id)
        view.services[:] = sorted({*view.services, *(f"{task.app}/{task.service}" for task in tasks if alive(task))})
    return views


def users_of(store: Store, file: objects.TaskFile) -> list[str]:
    """Returns APP/SERVICE for each service whose tasks get this version."""
    return sorted(
        f"{service.app}/{service.meta.name}"
        for service in store.table(objects.Service)
        if any(mount.file_id == file.meta.id for mount in all_files(service.spec))
    )


def redacted(file: objects.TaskFile, *, content: bool = False) -> objects.TaskFile:
    """Returns a copy for operators: a config with its content if requested, a secret never with its content."""
    copy = deepcopy(file)
    for name in ("sealed", "fingerprint") if content else ("sealed", "fingerprint", "content"):
        copy.ClearField(name)
    return copy


def _owned_by_app_message(file: objects.TaskFile) -> str:
    kind_name = format_file_kind(file.kind)
    if file.generated:
        return f"{kind_name} {file.meta.name} was generated for app {file.app}, and is removed with that app's volumes"
    return f"{kind_name} {file.meta.name} is in the Compose file of app {file.app}: change it there and deploy again"
