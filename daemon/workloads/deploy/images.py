"""Checks an app's images, and reports which ones are missing or will be pulled. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from functools import cache, partial

from daemon.state.images import app_scopes, find_image
from daemon.workloads.images.allowed_registries import allows, check_origin, origin_of, repository_of
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from raft.store import Store
from spec.app import DEFAULT_TENANT
from spec.registries import LOCAL_REGISTRY


def note_images(
    store: Store, app: control.AppSpec, to_build: Collection[str] | None, reply: control.PlanAppReply
) -> None:
    """Adds image information to `reply`. A preview lists what the deploy will build (`to_build`) and pull, and warns
    only of images that neither provides. The deploy itself (`to_build` is None) warns of all that are still missing."""
    to_pull: set[str] = set()
    scopes = app_scopes(store, app.tenant or DEFAULT_TENANT, app.name)
    find = cache(partial(find_image, store, scopes))
    for name, image, words, policy in _images(app):
        if image in (to_build or ()):
            continue
        missing = find(image) is None
        if missing and policy == objects.PULL_POLICY_NEVER:
            reply.warnings.append(
                f"service {name}: {words} is not in the cluster, and is never pulled: load it with "
                "`fairway image load FILE`"
            )
        elif missing and to_build is None:
            reply.warnings.append(f"service {name}: {words} is not in the cluster yet; tasks wait until it is")
        elif to_build is not None and (missing or policy == objects.PULL_POLICY_ALWAYS):
            to_pull.add(image)
    reply.images_to_build.extend(sorted(set(to_build or ())))
    reply.images_to_pull.extend(sorted(to_pull))


def check_origins(store: Store, app: control.AppSpec, to_build: Collection[str] | None) -> None:
    """Raises Refused where an image is not from a registry that the tenant is limited to."""
    tenant = app.tenant or DEFAULT_TENANT
    scopes = app_scopes(store, tenant, app.name)
    find = cache(partial(find_image, store, scopes))
    for name, image, words, policy in _images(app):
        if image in (to_build or ()):
            origin = LOCAL_REGISTRY
        elif found := find(image):
            origin = origin_of(found)
        elif policy == objects.PULL_POLICY_NEVER or allows(store, tenant, LOCAL_REGISTRY):
            continue  # it is checked when it comes
        else:
            origin = repository_of(image)
        check_origin(store, tenant, f"service {name}: {words}", origin)


def _images(app: control.AppSpec) -> Iterator[tuple[str, str, str, int]]:
    """Yields the service name, image, description for messages, and pull policy of each image."""
    for name in sorted(app.services):
        container = app.services[name].container
        yield name, container.image, f"image {container.image}", container.pull_policy
        for image in sorted({init.image for init in container.init_tasks} - {"", container.image}):
            yield name, image, f"image {image} of an init task", container.pull_policy
