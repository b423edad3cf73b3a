"""Which image of the cluster a service means. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from daemon.state.tasks import gone
from proto import objects_pb2 as objects
from proto.maintenance_pb2 import Maintenance
from raft.store import Store
from runtime.errors import InvalidRequest
from runtime.images.names import normalise_reference
from spec.maintenance import has_ended


def find_image(store: Store, reference: str) -> objects.Image | None:
    """The image that a name (redis, redis:7, registry.example/team/app@sha256:...) stands for now; None
    where the cluster has none such, or the name is no name of an image."""
    try:
        name = normalise_reference(reference)
    except InvalidRequest:
        return None
    _, at, digest = name.partition("@")
    images = store.table(objects.Image)
    if not at:
        return images.unique("name", name)
    # A registry may have it by the digest of an index, of which the cluster holds one platform's manifest.
    return image_of_digest(store, digest) or next((image for image in images if image.index_digest == digest), None)


def image_of_digest(store: Store, manifest_digest: str) -> objects.Image | None:
    return next(iter(store.table(objects.Image).by("manifest", manifest_digest)), None)


def further_digests(container: objects.ContainerSpec) -> Iterator[str]:
    """Of what a task needs besides its own image: its init tasks' images, and files of its project."""
    for init in container.init_tasks:
        if init.image_digest:
            yield init.image_digest
    yield from shipped_digests(container)


def shipped_digests(container: objects.ContainerSpec) -> Iterator[str]:
    """Of the files of its project."""
    for mount in container.mounts:
        if mount.shipped.digest:
            yield mount.shipped.digest


def on_its_way(store: Store, service: objects.Service, node_id: str) -> bool:
    """A host does not hold yet the images that the service's next task there is made of, and others do, of whom it
    fetches them. Files of the project do not count: a worker gets them only once it has the task."""
    container = service.spec.container
    digests = {service.image_digest, *further_digests(container)} - {"", *shipped_digests(container)}
    for digest in digests:
        images = store.table(objects.Image).by("manifest", digest)
        if any(image.node_ids for image in images) and not any(node_id in image.node_ids for image in images):
            return True
    return False


def missing_image(reference: str) -> str:
    """What is said of a task whose image the cluster does not have."""
    return (
        f"image {reference} is not in the cluster: pull it with `fairway image pull {reference}`, or load it with "
        "`fairway image load FILE`"
    )


def replaced_image(reference: str) -> str:
    """What is said of a task made for content that the image's name does not stand for any more."""
    return (
        f"image {reference} has other content in the cluster now than when this was deployed: deploy again to "
        "use it, or load the earlier one with `fairway image load FILE`"
    )


def unneeded(store: Store) -> list[objects.Image]:
    """What no service, revision or task is made of, and no service names."""
    used = digests_in_use(store) | packages_in_use(store)
    named = {
        name
        for service in store.table(objects.Service)
        if not service.removing
        for name in (service.spec.container.image, *(init.image for init in service.spec.container.init_tasks))
        if name
    }
    wanted = {image.meta.id for image in (find_image(store, name) for name in named) if image is not None}
    images = store.table(objects.Image)
    return [image for image in images if image.manifest_digest not in used and image.meta.id not in wanted]


def packages_in_use(store: Store) -> set[str]:
    """Manifest digests of the packages of Fairway that open maintenance runs install."""
    return {run.spec.package.files_digest for run in store.table(Maintenance) if not has_ended(run)} - {""}


def digests_in_use(store: Store) -> set[str]:
    """Manifest digests that services, their earlier revisions and tasks are made of."""
    found: set[str] = set()
    for task in store.table(objects.Task):
        if not gone(task) or task.status.state < objects.TASK_STATE_EXITED:
            found |= {task.image_digest, *further_digests(task.spec.container)}
    for service in store.table(objects.Service):
        found |= {service.image_digest, *further_digests(service.spec.container)}
        for revision in service.revisions:
            found |= {revision.image_digest, *further_digests(revision.spec.container)}
    return found - {""}
