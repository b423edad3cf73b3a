"""Resolves image references to the cluster's images, and finds which images are in use. Pure.

Project files are files from beside the Compose file that a deploy sends to the cluster for bind mounts. They are stored
and distributed as images. An init task is a container that runs to its end before a task starts. An isolated tenant is
one made by `fairway tenant create`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

from daemon.state.tasks.lifecycle import gone
from daemon.state.tasks.spec import spec_of_any
from daemon.state.tenants import isolated_tenant, tenant_of
from proto import objects_pb2 as objects
from proto.formats.shipped_files import is_project_files
from proto.maintenance_pb2 import Maintenance
from proto.releases_pb2 import Release
from proto.rules.levels import MONITORING_LEVEL
from raft.cluster_level import feature_level_of
from raft.store import Store
from raft.view import unfiltered
from runtime.errors import InvalidRequest
from runtime.images.names import normalise_reference, with_digest
from spec.app import DEFAULT_TENANT
from spec.maintenance.runs import has_ended

PREFETCH_HOSTS_MAX = 32
IMAGES_LABEL = "images"  # a node label; with "all", the host prefetches every image, however large the cluster


class ImageScope(NamedTuple):
    """Identifies a namespace of images: an isolated tenant's, one app's, or the one that all other tenants share."""

    tenant: str = ""
    app: str = ""


SHARED = ImageScope()
Scopes = tuple[ImageScope, ...]  # in the order of lookup


def scope_of(image: objects.Image) -> ImageScope:
    return ImageScope(image.meta.tenant, image.app)


class Importer(NamedTuple):
    """Describes the caller who loads, pulls or tags an image."""

    tenant: str
    scopes: Scopes  # the scopes that get the image
    untrusted: bool = False  # a non-admin, or a pull for a tenant that is isolated or that non-admins deploy in

    @property
    def owner(self) -> str:
        """Returns the tenant whose quota counts the image."""
        return self.scopes[0].tenant or DEFAULT_TENANT

    def lookup(self, store: Store, scope: ImageScope) -> Scopes:
        """Returns the scopes in which users of `scope` look up images."""
        return app_scopes(store, self.tenant, scope.app)


def tenant_scope(store: Store, tenant: str) -> ImageScope:
    """Returns the scope for images that all apps of a tenant use."""
    return ImageScope(tenant) if isolated_tenant(store, tenant) else SHARED


def name_on_hosts(scope: ImageScope, name: str, manifest_digest: str) -> str:
    """Returns an image's name in containerd. All scopes use one namespace there, so only shared images have tags."""
    return name if scope == SHARED else with_digest(name, manifest_digest)


def app_scopes(store: Store, tenant: str, app: str) -> Scopes:
    """Returns an app's scopes in lookup order: its own, its tenant's, then the shared one unless it is isolated."""
    scopes = (ImageScope(tenant, app), ImageScope(tenant))
    return scopes if isolated_tenant(store, tenant) else (*scopes, SHARED)


def scopes_for(store: Store, user: objects.Service | objects.Task) -> Scopes:
    return app_scopes(store, tenant_of(user), user.app)


def image_named(store: Store, scope: ImageScope, name: str) -> objects.Image | None:
    """Returns the image with this normalised name in one scope, if any."""
    return store.table(objects.Image).unique("name", (*scope, name) if scope.tenant else name)


def find_image(store: Store, scopes: Scopes, reference: str) -> objects.Image | None:
    """Returns the image that a reference (redis, redis:7, registry.example/team/app@sha256:...) resolves to now, or
    None if the scopes have none or the reference is invalid. Never returns project files."""
    try:
        name = normalise_reference(reference)
    except InvalidRequest:
        return None
    _, at, digest = name.partition("@")
    if at:
        # A registry may have it by the digest of an index, of which the cluster holds one platform's manifest.
        by_index = (image for image in store.table(objects.Image) if image.index_digest == digest)
        match = image_of_digest(store, scopes, digest) or _first_in(scopes, by_index)
    else:
        match = next(filter(None, (image_named(store, scope, name) for scope in scopes)), None)
    return None if match is None or is_project_files(match.meta.name) else match


def image_of_digest(store: Store, scopes: Scopes, manifest_digest: str) -> objects.Image | None:
    return _first_in(scopes, store.table(objects.Image).by("manifest", manifest_digest))


def _first_in(scopes: Scopes, images: Iterable[objects.Image]) -> objects.Image | None:
    return next((image for image in images if scope_of(image) in scopes), None)


def image_names(container: objects.ContainerSpec) -> list[str]:
    """Returns the names of a container's image and of its init tasks' images."""
    return [name for name in (container.image, *(init.image for init in container.init_tasks)) if name]


def extra_digests(container: objects.ContainerSpec) -> Iterator[str]:
    """Yields the digests that a task needs besides its own image: init tasks' images and project files."""
    for init in container.init_tasks:
        if init.image_digest:
            yield init.image_digest
    yield from project_file_digests(container)


def project_file_digests(container: objects.ContainerSpec) -> Iterator[str]:
    """Yields the digests of the project files that a container mounts."""
    for mount in container.mounts:
        if mount.shipped.digest:
            yield mount.shipped.digest


def is_on_demand(feature_level: int, host_count: int) -> bool:
    """Returns whether most hosts fetch only the images of their tasks and of those tasks' replacements."""
    return feature_level >= MONITORING_LEVEL and host_count > PREFETCH_HOSTS_MAX


def keeps_all_images(node: objects.Node | None) -> bool:
    """Returns whether the host fetches every image even when others fetch on demand."""
    return node is not None and (node.voter or node.meta.labels.get(IMAGES_LABEL) == "all")


def next_images(service: objects.Service | None, task: objects.Task) -> list[str]:
    """Returns the digests of the images that the service's current version needs and this task lacks."""
    if service is None or service.generation == task.generation or task.desired != objects.DESIRED_STATE_RUNNING:
        return []
    return sorted(digests_of(service).difference(digests_of(task), project_file_digests(service.spec.container)))


def is_fetching_images(store: Store, service: objects.Service, node_id: str) -> bool:
    """Returns whether a host is still fetching, from other hosts, an image for the service's next task there.
    Project files do not count: a worker gets them only once it has the task."""
    if is_on_demand(feature_level_of(store), len(store.table(objects.Node))):
        tasks = (task for task in store.table(objects.Task).by("node", node_id) if task.service_id == service.meta.id)
        needs_next_image = any(next_images(service, task) for task in tasks if not gone(task))
        if not needs_next_image and not keeps_all_images(store.get(objects.Node, node_id)):
            return False
    for digest in digests_of(service).difference(project_file_digests(service.spec.container)):
        images = store.table(objects.Image).by("manifest", digest)
        if any(image.node_ids for image in images) and not any(node_id in image.node_ids for image in images):
            return True
    return False


def is_held(store: Store, manifest_digest: str) -> bool:
    """Returns whether a host that is not down has the image."""
    store = unfiltered(store)
    images = store.table(objects.Image).by("manifest", manifest_digest)
    holders = (store.get(objects.Node, node_id) for image in images for node_id in image.node_ids)
    return any(node is not None and node.state != objects.NODE_STATE_DOWN for node in holders)


def is_to_be_pulled_again(store: Store, image: objects.Image) -> bool:
    """Returns whether the image came from a registry, and was lost with its hosts. Backups do not have such images."""
    return bool(image.pulled_unix_ms) and not is_held(store, image.manifest_digest)


def missing_image(reference: str) -> str:
    """Returns the message for a task whose image the cluster does not have."""
    return (
        f"image {reference} is not in the cluster: pull it with `fairway image pull {reference}`, or load it with "
        "`fairway image load FILE`"
    )


def replaced_image(reference: str) -> str:
    """Returns the message for a task whose image name now refers to other content."""
    return (
        f"image {reference} has other content in the cluster now than when this was deployed: deploy again to "
        "use it, or load the earlier one with `fairway image load FILE`"
    )


def unused_images(store: Store) -> list[objects.Image]:
    """Returns the images that no service, revision, release, task or host upgrade uses, and no service names."""
    used_digests = images_in_use(store)
    packages = packages_in_use(unfiltered(store))
    references = {
        (scopes_for(store, service), name)
        for service in unfiltered(store).table(objects.Service)
        if not service.removing
        for name in image_names(service.spec.container)
    }
    referenced_ids = {
        image.meta.id for image in (find_image(store, *reference) for reference in references) if image is not None
    }
    return [
        image
        for image in store.table(objects.Image)
        if (scope_of(image), image.manifest_digest) not in used_digests
        and image.manifest_digest not in packages
        and image.meta.id not in referenced_ids
    ]


def images_only_on(store: Store, node_id: str) -> list[objects.Image]:
    """Returns the images that no other host holds, except unused ones that were pulled or are project files."""
    table = store.table(objects.Image)
    host_images = (image for image in table if node_id in image.node_ids)
    images_only_here = [
        image
        for image in host_images
        if all(set(duplicate.node_ids) <= {node_id} for duplicate in table.by("manifest", image.manifest_digest))
    ]
    unused = unused_images(store) if images_only_here else []
    dispensable_ids = {image.meta.id for image in unused if image.pulled_unix_ms or is_project_files(image.meta.name)}
    return [image for image in images_only_here if image.meta.id not in dispensable_ids]


def packages_in_use(store: Store) -> set[str]:
    """Returns the manifest digests of the Fairway packages that unfinished maintenance runs install."""
    return {run.spec.package.files_digest for run in store.table(Maintenance) if not has_ended(run)} - {""}


def images_in_use(store: Store) -> set[tuple[ImageScope, str]]:
    """Returns the manifest digests that services, revisions, releases and tasks use, each with the scopes in
    which they are looked up. Covers all tenants, since some share their images."""
    store = unfiltered(store)
    return {(scope, digest) for tenant, app, digest in image_uses(store) for scope in app_scopes(store, tenant, app)}


def image_uses(store: Store) -> set[tuple[str, str, str]]:
    """Returns the tenant, app and manifest digest of each use by a service, revision, release or task."""
    uses: list[Any] = store.table(objects.Task).group_keys(_task_image_keys)
    uses += store.table(objects.Service).group_keys(_service_image_keys)
    uses += store.table(Release).group_keys(_release_image_keys)
    return set(uses)


def _task_image_keys(task: objects.Task) -> list[tuple[str, str, str]]:
    present = not gone(task) or task.status.state < objects.TASK_STATE_EXITED
    return [(tenant_of(task), task.app, digest) for digest in digests_of(task)] if present else []


def _service_image_keys(service: objects.Service) -> list[tuple[str, str, str]]:
    digests = digests_of(service).union(*map(digests_of, service.revisions))
    return [(tenant_of(service), service.app, digest) for digest in digests]


def _release_image_keys(release: Release) -> list[tuple[str, str, str]]:
    services = release.services.values()
    digests = {
        digest for service in services for digest in (service.image_digest, *extra_digests(service.spec.container))
    }
    return [(tenant_of(release), release.app, digest) for digest in sorted(digests - {""})]


def digests_of(user: objects.Service | objects.Revision | objects.Task) -> set[str]:
    return {user.image_digest, *extra_digests(spec_of_any(user).container)} - {""}
