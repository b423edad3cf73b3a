"""Finds the versions of secrets and configs, and removes those that nothing uses. Pure.

A *file* is one version of a secret or config. A generated secret *unlocks* data if it may be the password of a database
in a volume.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import cache

from daemon.state.draft import Draft
from daemon.state.files import format_file_mount
from daemon.state.tasks.lifecycle import gone
from daemon.state.tasks.spec import spec_of
from daemon.state.volumes import anonymous_volumes
from daemon.state.volumes.trash import has_trash, keeps_secret
from proto import objects_pb2 as objects
from proto.releases_pb2 import Release
from proto.rules.levels import TRASH_LEVEL
from raft.store import Store
from spec.app import DEFAULT_TENANT
from spec.http.files import all_files, proxy_files
from spec.volumes.trash import is_listed


def versions_of(store: Store, tenant: str, kind: objects.FileKind.ValueType, name: str) -> list[objects.TaskFile]:
    """Returns all versions of the file, oldest first."""
    return sorted(store.table(objects.TaskFile).by("name", (tenant, kind, name)), key=lambda file: file.version)


def newest_of(store: Store, tenant: str, kind: objects.FileKind.ValueType, name: str) -> objects.TaskFile | None:
    return next(iter(versions_of(store, tenant, kind, name)[::-1]), None)


def missing_files(store: Store, spec: objects.ServiceSpec) -> list[str]:
    """Returns descriptions of the files that the spec refers to and the cluster no longer has."""
    return [format_file_mount(mount) for mount in all_files(spec) if store.get(objects.TaskFile, mount.file_id) is None]


def remove_unused_files(draft: Draft, ids: Iterable[str]) -> set[str]:
    """Deletes each of these versions that no task mounts, no service uses and no rollback needs.

    A version that an operator created, rather than a deploy, is deleted only once there is a newer one. Returns the
    versions that stay only because tasks or volumes still need them.
    """
    store = draft.store
    retained_ids = set[str]()
    drafted_file_ids = cache(
        lambda: {
            file_id for service in draft.changed(objects.Service).values() if service for file_id in files_of(service)
        }
    )

    def remove(identifier: str) -> None:
        file = store.get(objects.TaskFile, identifier)
        if file is None or file.in_trash or not ((file.app and not file.outlives_app) or _is_superseded(store, file)):
            return
        if file.generated and _supersedes(store, file):
            return  # the next deploy will use it
        services = store.table(objects.Service).grouped(files_of, identifier)
        if file.generated and not file.outlives_app and any(service.app != file.app for service in services):
            draft.edit(file).outlives_app = True  # it may unlock that app's data now
            return
        if (
            any(draft.get(objects.Service, service.meta.id) is service for service in services)
            or identifier in drafted_file_ids()
        ):
            return
        releases = store.table(Release).grouped(files_of_release, identifier)
        if any(release.app == file.app and draft.get(Release, release.meta.id) is not None for release in releases):
            return
        tasks = store.table(objects.Task).grouped(mounted_files, identifier)
        mounted_ids = (mounted_files(latest) for task in tasks if (latest := draft.get(objects.Task, task.meta.id)))
        if draft.full or any(mounted_ids) or _unlocks_data(draft, file):
            retained_ids.add(identifier)
        elif _may_have_moved(store, file):
            draft.edit(file).outlives_app = True
        elif keeps_secret(draft, identifier) and has_trash(store):
            draft.edit(file).in_trash = True
            draft.require_feature_level(TRASH_LEVEL)
        else:
            draft.delete(file)

    for identifier in sorted(ids):
        draft.isolate(identifier, remove, identifier)
    return retained_ids


def files_of(service: objects.Service) -> set[str]:
    """Returns the ids of the file versions that the service uses or could roll back to."""
    current_mounts = (*all_files(service.spec), *proxy_files(service.transition.kept_http))
    return _ids(current_mounts).union(*(_ids(revision.spec.container.files) for revision in service.revisions))


def files_of_release(release: Release) -> set[str]:
    return _ids(mount for service in release.services.values() for mount in all_files(service.spec))


def _may_have_moved(store: Store, file: objects.TaskFile) -> bool:
    """Returns whether a generated secret may unlock data that were copied from the default tenant into another."""
    if not file.generated or file.meta.tenant != DEFAULT_TENANT or _is_superseded(store, file):
        return False
    isolated_tenants = (tenant.meta.name for tenant in store.table(objects.Tenant) if tenant.isolated)
    return any(store.table(objects.Volume).ids_by("app", (tenant, file.app)) for tenant in isolated_tenants)


def _unlocks_data(draft: Draft, file: objects.TaskFile) -> bool:
    """Returns whether the file is a generated secret that a database in one of its app's volumes may still ask for."""
    if not file.generated or _is_superseded(draft.store, file):
        return False
    volumes = draft.store.table(objects.Volume).ids_by("app", (file.meta.tenant, file.app))
    current_volumes = filter(None, (draft.get(objects.Volume, volume_id) for volume_id in volumes))
    return any(map(is_listed, current_volumes)) or bool(anonymous_volumes.of_app(draft, file.meta.tenant, file.app))


def mounted_files(task: objects.Task) -> set[str]:
    return set() if gone(task) else _ids(spec_of(task).container.files)


def _supersedes(store: Store, file: objects.TaskFile) -> bool:
    """Returns whether the file is the newest of several versions that its app has."""
    versions = [
        version
        for version in versions_of(store, file.meta.tenant, file.kind, file.meta.name)
        if version.app == file.app
    ]
    return len(versions) > 1 and versions[-1].version == file.version


def _is_superseded(store: Store, file: objects.TaskFile) -> bool:
    newest = newest_of(store, file.meta.tenant, file.kind, file.meta.name)
    return newest is not None and newest.version > file.version


def _ids(mounts: Iterable[objects.FileMount]) -> set[str]:
    return {mount.file_id for mount in mounts}
