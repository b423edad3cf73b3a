"""Copies the cluster-wide images that a tenant uses into that tenant's own namespace of images. Pure.

This happens when `fairway tenant create` isolates the tenant, which can then no longer use the cluster-wide images.
"""

from __future__ import annotations

from copy import deepcopy

from daemon.state.draft import Draft
from daemon.state.images import SHARED, ImageScope, find_image, image_named, image_names, image_of_digest, images_in_use
from daemon.state.tenants import tenant_of
from proto import objects_pb2 as objects
from proto.formats.shipped_files import is_project_files
from proto.rules.levels import ACCESS_LEVEL
from raft.view import unfiltered
from runtime.images.names import with_digest


def adopt_images(draft: Draft, tenant: str) -> None:
    """Copies the images that the tenant's services name, and those that its services, revisions and tasks use.
    Registry logins are not copied, because they give access to more than the tenant has used."""
    store = draft.store
    store = unfiltered(store)
    scope = ImageScope(tenant)
    copies: dict[str, objects.Image] = {}
    for service in store.table(objects.Service):
        if tenant_of(service) == tenant:
            for name in image_names(service.spec.container):
                if image := find_image(store, (SHARED,), name):
                    copies[image.meta.name] = image
    copied_digests = {image.manifest_digest for image in copies.values()}
    for digest in sorted({digest for user, digest in images_in_use(store) if user.tenant == tenant} - copied_digests):
        if image := image_of_digest(store, (SHARED,), digest):
            name = image.meta.name
            copies[name if is_project_files(name) else with_digest(name, digest)] = image
    for name, image in copies.items():
        if image_named(store, scope, name) is None:
            copy = deepcopy(image)
            copy.meta.CopyFrom(objects.Meta(id=draft.new_id(), name=name, tenant=tenant, format=1))
            draft.create(copy)
            draft.require_feature_level(ACCESS_LEVEL)
