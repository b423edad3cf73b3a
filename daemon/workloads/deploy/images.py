"""Resolves and checks an app's images, and reports which ones are missing or will be pulled. Pure.

A *scope* is a namespace of image names. An app looks a name up in its own scope first, then in its tenant's.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field
from functools import cache

from daemon.node.errors import Kind, Refused
from daemon.state.draft import Draft
from daemon.state.images import Importer, app_scopes, find_image, image_of_digest
from daemon.workloads.images.allowed_registries import allows, check_origin, origin_of, repository_of
from daemon.workloads.images.plan import plan_names, valid_reference
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.formats.shipped_files import is_project_files
from raft.store import Store
from raft.view import caller_view
from spec.app import DEFAULT_TENANT
from spec.registries import LOCAL_REGISTRY

FindImage = Callable[[str], objects.Image | None]


@dataclass(frozen=True)
class Pins:
    """Holds the digests that image names stand for in one deploy.

    With `renames`, the names are also stored as the app's names for these digests, and so outlast the deploy. `own` has
    the names for which the app needs an image of its own, even if the tenant has an image of that name.
    """

    digests: Mapping[str, str] = field(default_factory=dict)
    renames: bool = False
    own: Collection[str] = ()


NO_PINS = Pins()


def image_finder(draft: Draft, app: control.AppSpec, pins: Pins, to_build: Collection[str]) -> FindImage:
    """Returns a function that resolves an image name.

    With `pins.renames`, the app gets its own copy of an image that only another app has, if the caller may use that
    one. A name in `to_build` never stands for an image that the caller cannot see. Raises Refused.
    """
    store = draft.store
    tenant = app.tenant or DEFAULT_TENANT
    scopes = app_scopes(store, tenant, app.name)
    pinned = {}
    new_names = {}
    for name in sorted({image for _, image, _, _ in _images(app)}.intersection(pins.digests)):
        digest = pins.digests[name]
        app_image = image_of_digest(store, scopes, digest)
        others = (image for image in caller_view(store).table(objects.Image).by("manifest", digest))
        image = app_image or next((other for other in others if pins.renames and other.meta.tenant == tenant), None)
        if image is None or is_project_files(image.meta.name):
            raise Refused(f"image {name} ({digest[:80]}) is no longer in the cluster; deploy again", Kind.NOT_FOUND)
        current_image = find_image(store, scopes[:1] if name in pins.own else scopes, name)
        if app_image is None or (pins.renames and (current_image is None or current_image.manifest_digest != digest)):
            new_names[valid_reference(name)] = image
        pinned[name] = image
    plan_names(draft, Importer(tenant, scopes[:1]), new_names)
    return cache(
        lambda name: pinned.get(name) or find_image(caller_view(store) if name in to_build else store, scopes, name)
    )


def note_images(
    app: control.AppSpec, to_build: Collection[str] | None, find: FindImage, reply: control.PlanAppReply
) -> None:
    """Adds image information to `reply`. A plan lists what the deploy will build (`to_build`) and pull, and warns
    only of images that neither provides. The deploy itself (`to_build` is None) warns of all that are still missing."""
    to_pull: set[str] = set()
    for name, image, description, policy in _images(app):
        if image in (to_build or ()):
            continue
        missing = find(image) is None
        if missing and policy == objects.PULL_POLICY_NEVER:
            reply.warnings.append(
                f"service {name}: {description} is not in the cluster, and is never pulled: load it with "
                "`fairway image load FILE`"
            )
        elif missing and to_build is None:
            reply.warnings.append(f"service {name}: {description} is not in the cluster yet; tasks wait until it is")
        elif to_build is not None and (missing or policy == objects.PULL_POLICY_ALWAYS):
            to_pull.add(image)
    reply.images_to_build.extend(sorted(set(to_build or ())))
    reply.images_to_pull.extend(sorted(to_pull))


def check_origins(store: Store, app: control.AppSpec, to_build: Collection[str] | None, find: FindImage) -> None:
    """Checks that each image is from a registry that the tenant may use. Raises Refused."""
    tenant = app.tenant or DEFAULT_TENANT
    for name, image, description, policy in _images(app):
        if image in (to_build or ()):
            origin = LOCAL_REGISTRY
        elif stored_image := find(image):
            origin = origin_of(stored_image)
        elif policy == objects.PULL_POLICY_NEVER or allows(store, tenant, LOCAL_REGISTRY):
            continue  # the image is checked when it is loaded or pulled
        else:
            origin = repository_of(image)
        check_origin(store, tenant, f"service {name}: {description}", origin)


def _images(app: control.AppSpec) -> Iterator[tuple[str, str, str, int]]:
    """Yields the service name, image, description for messages, and pull policy of each image."""
    for name in sorted(app.services):
        container = app.services[name].container
        yield name, container.image, f"image {container.image}", container.pull_policy
        for image in sorted({init.image for init in container.init_tasks} - {"", container.image}):
            yield name, image, f"image {image} of an init task", container.pull_policy
