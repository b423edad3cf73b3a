"""The cluster's images as operators change them: loaded, pulled, named anew, removed. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from copy import deepcopy
from dataclasses import dataclass

from daemon.errors import Kind, Refused
from daemon.state.images import (
    SHARED,
    Scopes,
    image_named,
    images_in_use,
    scope_of,
    scopes_for,
    shipped_digests,
    unneeded,
)
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.formats.shipped_files import is_project_files
from raft.features import ACCESS_LEVEL, COMPOSE_LEVEL
from raft.store import Store
from raft.transaction import TransactionBuilder
from raft.view import nameable
from runtime.errors import InvalidRequest
from runtime.images.names import normalise_reference, with_digest
from runtime.model import LoadedImage

DIGEST_PREFIX_MIN = 4  # characters by which an image may be named

NewId = Callable[[], str]


@dataclass(frozen=True)
class Arrived:
    """An image that the leader holds now."""

    image: LoadedImage
    index_digest: str = ""  # that its registry has it by
    pulled_unix_ms: int = 0


def plan_arrival(
    store: Store, scopes: Scopes, arrived: Iterable[Arrived], node_id: str, new_id: NewId
) -> tuple[TransactionBuilder, list[objects.Image]]:
    """Stores the images in each of the scopes, and returns those of the first."""
    builder, stored = TransactionBuilder(), []
    for each in arrived:
        image = each.image
        if is_project_files(image.name):
            builder.needs(COMPOSE_LEVEL)  # an older host could not take it, and would try for ever
        content = objects.Image(
            manifest_digest=image.manifest_digest,
            config_digest=image.config_digest,
            architecture=image.architecture,
            operating_system=image.operating_system,
            size_bytes=image.size_bytes,
            node_ids=[node_id],
            index_digest=each.index_digest if each.index_digest != image.manifest_digest else "",
            pulled_unix_ms=each.pulled_unix_ms,
        )
        stored.append(_give_name(store, builder, scopes, image.name, content, new_id))
    return builder, stored


def _give_name(
    store: Store, builder: TransactionBuilder, scopes: Scopes, name: str, content: objects.Image, new_id: NewId
) -> objects.Image:
    """The name stands for this content in each of the scopes from now on."""
    named = []
    for scope in scopes:
        known = image_named(store, scope, name)
        after = deepcopy(content)
        after.app, after.unused_since_unix_ms = scope.app, 0
        if scope != SHARED:
            builder.needs(ACCESS_LEVEL)
        if known is None:
            after.meta.CopyFrom(objects.Meta(id=new_id(), name=name, tenant=scope.tenant, format=1))
            builder.create(after)
        else:
            after.meta.CopyFrom(known.meta)
            if known.manifest_digest == after.manifest_digest:
                after.node_ids[:] = dict.fromkeys([*known.node_ids, *content.node_ids])
                after.unused_since_unix_ms = known.unused_since_unix_ms
            else:
                _keep_earlier(store, builder, known, new_id)
            if after != known:
                builder.update(after)
        named.append(after)
    return named[0]


def _keep_earlier(store: Store, builder: TransactionBuilder, known: objects.Image, new_id: NewId) -> None:
    """Content that loses its name stays as NAME@DIGEST while a service, a revision or a task is made of it."""
    digest, scope = known.manifest_digest, scope_of(known)
    if _other_names(store, known) or (scope, digest) not in images_in_use(store):
        return
    kept = deepcopy(known)
    name = with_digest(known.meta.name, digest)
    kept.meta.CopyFrom(objects.Meta(id=new_id(), name=name, tenant=scope.tenant, format=1))
    builder.create(kept)


def _other_names(store: Store, image: objects.Image) -> list[objects.Image]:
    same = store.table(objects.Image).by("manifest", image.manifest_digest)
    return [other for other in same if scope_of(other) == scope_of(image) and other.meta.id != image.meta.id]


def users_of(store: Store, image: objects.Image) -> list[str]:
    """APP/SERVICE that are made of it, or mount its files, now."""
    return sorted(
        {
            f"{service.app}/{service.meta.name}"
            for service in store.table(objects.Service)
            if image.manifest_digest in (service.image_digest, *shipped_digests(service.spec.container))
            and not service.removing
            and scope_of(image) in scopes_for(store, service)
        }
    )


def matching(store: Store, text: str) -> list[objects.Image]:
    """The images that a name, a digest or the beginning of one stands for. Raises Refused where there is none."""
    try:
        name = normalise_reference(text)
    except InvalidRequest:
        name = text
    images = list(store.table(objects.Image))
    found = [image for image in images if image.meta.name in (text, name)]
    _, at, digest = name.partition("@")
    if not found and at:
        found = [image for image in images if digest in (image.manifest_digest, image.index_digest)]
    if not found and not at and len(text) >= DIGEST_PREFIX_MIN:
        prefix = f"sha256:{text.removeprefix('sha256:')}"
        found = [image for image in images if image.manifest_digest.startswith(prefix)]
    if not found:
        raise Refused(f"there is no image {text!r}; `fairway image ls` lists them", Kind.NOT_FOUND)
    return found


def one_matching(store: Store, text: str) -> objects.Image:
    """Raises Refused where there is none, or names of different content."""
    images = matching(store, text)
    if len({image.manifest_digest for image in images}) > 1:
        names = ", ".join(sorted(image.meta.name for image in images))
        raise Refused(f"{text!r} may be any of {names}: say which", Kind.CONFLICT)
    return images[0]


def plan_tag(
    store: Store, scopes: Scopes, request: control.TagImageRequest, new_id: NewId
) -> tuple[TransactionBuilder, objects.Image]:
    """A further name for an image. Raises Refused."""
    image = one_matching(nameable(store), request.image)
    try:
        name = normalise_reference(request.name)
    except InvalidRequest as error:
        raise Refused(str(error)) from error
    if "@" in name:
        raise Refused(f"{request.name!r} is no tag: a digest says what an image is, and cannot be chosen")
    builder = TransactionBuilder()
    return builder, _give_name(store, builder, scopes, name, image, new_id)


def plan_removal(store: Store, request: control.RemoveImageRequest) -> tuple[TransactionBuilder, list[str]]:
    """Raises Refused."""
    builder, removed = TransactionBuilder(), matching(store, request.image)
    going = {image.meta.id for image in removed}
    for image in removed:
        others = _other_names(store, image)
        users = users_of(store, image)
        if users and not request.force and all(other.meta.id in going for other in others):
            raise Refused(
                f"image {image.meta.name} is used by {', '.join(users)}; remove these first, or use --force",
                Kind.NOT_POSSIBLE,
            )
        builder.delete(image)
    return builder, [image.meta.name for image in removed]


def plan_prune(
    store: Store, request: control.PruneImagesRequest, now_unix_ms: int
) -> tuple[TransactionBuilder, control.PruneImagesReply]:
    """Removes what nothing needs and came a while ago."""
    builder, reply = TransactionBuilder(), control.PruneImagesReply()
    sizes: dict[str, int] = {}
    for image in sorted(unneeded(store), key=lambda image: image.meta.name):
        if is_project_files(image.meta.name):
            continue  # a deploy may be about to use them; they go by themselves
        came_unix_ms = max(image.meta.created_unix_ms, image.pulled_unix_ms)
        if now_unix_ms - came_unix_ms < request.unused_ms:
            continue
        reply.removed.append(image.meta.name)
        sizes[image.manifest_digest] = image.size_bytes
        if not request.plan_only:
            builder.delete(image)
    reply.size_bytes = sum(sizes.values())
    return builder, reply
