"""Plans changes to the cluster's images: loading, pulling, tagging and removing. Pure.

A *scope* is a namespace of image names: the whole cluster (`SHARED`), a tenant or an app. An `Importer` describes who
brings an image into the cluster, and into which scopes; it is `untrusted` unless it has an admin's rights. *Project
files* are files from an app's Compose project, which are stored like images.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from copy import deepcopy
from dataclasses import dataclass

from daemon.node.errors import Kind, Refused
from daemon.state.draft import Draft
from daemon.state.images import (
    SHARED,
    ImageScope,
    Importer,
    image_named,
    images_in_use,
    project_file_digests,
    scope_of,
    scopes_for,
    unused_images,
)
from daemon.state.tenants import tenant_of
from daemon.workloads.images.allowed_registries import check_origin, origin_of
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.formats import shipped_files
from proto.formats.shipped_files import is_project_files
from proto.rules.levels import ACCESS_LEVEL, COMPOSE_LEVEL
from raft.store import Store
from raft.view import caller_view, unfiltered
from runtime.errors import InvalidRequest
from runtime.images.names import normalise_reference, with_digest
from runtime.model import LoadedImage

NAMES_MAX = 2_000  # image names of one tenant, enforced for non-admins: every host receives every image's record
DIGEST_PREFIX_MIN = 4  # the shortest digest prefix that can name an image


VOLUME_CHARACTERS_MAX = 4096  # total length of an image's volume paths; longer lists are not stored


@dataclass(frozen=True)
class NewImage:
    """Describes an image that the leader has just loaded or pulled."""

    image: LoadedImage
    index_digest: str = ""  # its digest in the registry
    pulled_unix_ms: int = 0
    build: objects.ImageBuild | None = None


def plan_arrival(
    draft: Draft, importer: Importer, arrived: Iterable[NewImage], node_id: str, *, replace_apps: bool = True
) -> list[objects.Image]:
    """Stores the images in each of the importer's scopes, and returns those of the first. `replace_apps`: an image for
    the whole tenant replaces the apps' own images of the same name. Raises Refused."""
    namer = _ImageNamer(draft, importer, replace_apps)
    stored = []
    for new_image in {new_image.image.name: new_image for new_image in arrived}.values():
        image = new_image.image
        content = objects.Image(
            meta=objects.Meta(name=image.name),
            manifest_digest=image.manifest_digest,
            config_digest=image.config_digest,
            architecture=image.architecture,
            operating_system=image.operating_system,
            size_bytes=image.size_bytes,
            node_ids=[node_id],
            index_digest=new_image.index_digest if new_image.index_digest != image.manifest_digest else "",
            pulled_unix_ms=new_image.pulled_unix_ms,
            build=new_image.build,
            runs_nginx=image.runs_nginx,
        )
        if sum(map(len, image.volumes)) <= VOLUME_CHARACTERS_MAX:
            content.volumes.extend(image.volumes)
            content.volumes_known = True
        stored.append(namer.give(image.name, content))
    namer.finish()
    return stored


def plan_name(draft: Draft, importer: Importer, image: objects.Image, name: str) -> objects.Image:
    """Adds another name for an image. Raises Refused."""
    return plan_names(draft, importer, {name: image})[name]


def plan_names(draft: Draft, importer: Importer, images: Mapping[str, objects.Image]) -> dict[str, objects.Image]:
    """Gives each image its name, and returns them as they are stored. Raises Refused."""
    namer = _ImageNamer(draft, importer, replace_apps=True)
    stored = {name: namer.give(name, image) for name, image in images.items()}
    namer.finish()
    return stored


class _ImageNamer:
    """Points names at content. Content that loses its last name stays as NAME@DIGEST while a service, a revision,
    a release or a task uses it."""

    def __init__(self, draft: Draft, importer: Importer, replace_apps: bool) -> None:
        self._draft = draft
        self._store = draft.store
        self._importer = importer
        self._replace_apps = replace_apps
        # (scope, manifest digest) of the content that was given a name
        self._named_digests: set[tuple[ImageScope, str]] = set()
        self._displaced_images: dict[str, objects.Image] = {}  # by id
        self._created_count = 0

    def give(self, name: str, content: objects.Image) -> objects.Image:
        importer = self._importer
        scopes = self._importer.scopes
        if is_project_files(name) or content.operating_system == shipped_files.OPERATING_SYSTEM:
            _check_project_files(name, content)
            # an older host could not import project files, and would retry for ever
            self._draft.require_feature_level(COMPOSE_LEVEL)
            # shared project files belong to admins, and include upgrade packages
            if importer.untrusted and scopes == (SHARED,):
                scopes = (ImageScope(importer.tenant),)
        else:
            check_origin(self._store, importer.tenant, f"image {content.meta.name}", origin_of(content))
            if self._replace_apps and not scopes[0].app:
                self._remove_from_apps(name, content.build.app if content.build.by_deploy else "")
        stored = [self._store_name(scope, name, content) for scope in scopes]
        return stored[0]

    def finish(self) -> None:
        in_use = images_in_use(self._store) if self._displaced_images else set()
        for image in self._displaced_images.values():
            key = scope_of(image), image.manifest_digest
            has_name = (
                key in self._named_digests
                or not _ids_with_same_content(self._store, image) <= self._displaced_images.keys()
            )
            if key in in_use and not has_name:
                self._store_name(
                    scope_of(image), with_digest(image.meta.name, image.manifest_digest), image, displace=False
                )
        if self._importer.untrusted and self._created_count:
            owner = self._importer.owner
            if (
                self._created_count + sum(tenant_of(image) == owner for image in self._store.table(objects.Image))
                > NAMES_MAX
            ):
                raise Refused(
                    f"a tenant can have {NAMES_MAX} image names; remove some with `fairway image prune`", Kind.EXHAUSTED
                )

    def _store_name(
        self, scope: ImageScope, name: str, content: objects.Image, *, displace: bool = True
    ) -> objects.Image:
        existing = image_named(self._store, scope, name)
        after = deepcopy(content)
        after.app = scope.app
        after.unused_since_unix_ms = 0
        self._named_digests.add((scope, content.manifest_digest))
        if scope != SHARED:
            after.origin = origin_of(content)
            self._draft.require_feature_level(ACCESS_LEVEL)
        if existing is None:
            after.meta.CopyFrom(objects.Meta(id=self._draft.new_id(), name=name, tenant=scope.tenant, format=1))
            self._draft.create(after)
            self._created_count += 1
            return after
        after.meta.CopyFrom(existing.meta)
        if existing.manifest_digest == after.manifest_digest:
            after.node_ids[:] = dict.fromkeys([*existing.node_ids, *content.node_ids])
            after.unused_since_unix_ms = existing.unused_since_unix_ms
        elif displace:
            self._displaced_images[existing.meta.id] = existing
        if after != existing:
            self._draft.update(after)
        return after

    def _remove_from_apps(self, name: str, only_app: str) -> None:
        for image in self._store.table(objects.Image):
            if (
                image.app
                and only_app in ("", image.app)
                and (image.meta.tenant, image.meta.name) == (self._importer.tenant, name)
                and "@" not in name
            ):
                self._draft.delete(image)
                self._displaced_images[image.meta.id] = image


def _check_project_files(name: str, content: objects.Image) -> None:
    """Reserves the names of project files: hosts decide by the name who keeps and who may read an image."""
    are_files = content.operating_system == shipped_files.OPERATING_SYSTEM
    if not are_files or name != shipped_files.image_name(content.manifest_digest):
        raise Refused(
            f"{name}: names in {shipped_files.REPOSITORY} are reserved for project files, which take no other"
        )


def _ids_with_same_content(store: Store, image: objects.Image) -> set[str]:
    """Returns the ids of the images in the same scope that have the same content."""
    same = store.table(objects.Image).by("manifest", image.manifest_digest)
    return {other.meta.id for other in same if scope_of(other) == scope_of(image)}


def users_of(store: Store, image: objects.Image) -> list[str]:
    """Returns APP/SERVICE for each service that now runs the image or mounts its files."""
    return sorted(
        {
            f"{service.app}/{service.meta.name}"
            for service in store.table(objects.Service)
            if image.manifest_digest in (service.image_digest, *project_file_digests(service.spec.container))
            and not service.removing
            and scope_of(image) in scopes_for(store, service)
        }
    )


def matching_images(candidates: Iterable[objects.Image], text: str) -> list[objects.Image]:
    """Returns the images that match a name, a digest or a digest prefix. Raises Refused if there is none."""
    try:
        name = normalise_reference(text)
    except InvalidRequest:
        name = text
    images = list(candidates)
    matches = [image for image in images if image.meta.name in (text, name)]
    _, at, digest = name.partition("@")
    if not matches and at:
        matches = [image for image in images if digest in (image.manifest_digest, image.index_digest)]
    if not matches and not at and len(text) >= DIGEST_PREFIX_MIN:
        prefix = f"sha256:{text.removeprefix('sha256:')}"
        matches = [image for image in images if image.manifest_digest.startswith(prefix)]
    if not matches:
        raise Refused(f"there is no image {text!r}; `fairway image ls` lists them", Kind.NOT_FOUND)
    return matches


def one_matching(candidates: Iterable[objects.Image], text: str, app: str = "") -> objects.Image:
    """Returns the one matching image.

    If a tenant and its apps have images of the same name, the order of preference is: the image of `app`, the newest
    that was loaded, pulled or tagged for another app, the tenant's, and one that another app's deploy has built.

    Raises Refused if none matches, or the matches differ in content."""

    def rank(image: objects.Image) -> tuple[bool, bool, bool, int]:
        is_private_build = bool(image.app) and image.build.by_deploy
        return bool(app) and image.app == app, not is_private_build, bool(image.app), image.meta.updated_unix_ms

    images = matching_images(candidates, text)
    if len({(tenant_of(image), image.meta.name) for image in images}) == 1:
        return max(images, key=rank)
    if len({image.manifest_digest for image in images}) == 1:
        return images[0]
    if len(tenants := sorted(set(map(tenant_of, images)))) > 1:
        raise Refused(f"{text!r} is in tenants {', '.join(tenants)}: choose one with --tenant", Kind.CONFLICT)
    names = ", ".join(sorted({image.meta.name for image in images}))
    raise Refused(f"{text!r} may be any of {names}: say which", Kind.CONFLICT)


def debug_image(store: Store, task: objects.Task, text: str) -> objects.Image:
    """Returns the image for a debug container next to the task. Raises Refused."""
    scopes = scopes_for(store, task)
    usable = (image for image in store.table(objects.Image) if scope_of(image) in scopes)
    image = one_matching((image for image in usable if not is_project_files(image.meta.name)), text, task.app)
    check_origin(store, tenant_of(task), f"image {text}", origin_of(image))
    return image


def plan_tag(draft: Draft, importer: Importer, request: control.TagImageRequest) -> objects.Image:
    """Tags an image and returns it under the new name. Raises Refused."""
    images = caller_view(draft.store).table(objects.Image)
    image = deepcopy(one_matching(images, request.image, importer.scopes[0].app))
    digests = {image.manifest_digest for image in matching_images(images, request.image) if not image.app}
    if image.app not in {"", *(scope.app for scope in importer.scopes)} and digests - {image.manifest_digest}:
        raise Refused(
            f"{request.image!r} is {min(digests)} for the tenant, and {image.manifest_digest} for app {image.app}: "
            "name one by its digest",
            Kind.CONFLICT,
        )
    image.ClearField("build")  # tagging selects this exact image, whatever it was built from
    if request.HasField("build"):
        image.build.CopyFrom(request.build)
    if "@" in (name := valid_reference(request.name)):
        raise Refused(f"{request.name!r} is no tag: a digest cannot be used as a tag")
    return plan_name(draft, importer, image, name)


def valid_reference(text: str) -> str:
    """Returns the normalised name of an image. Raises Refused."""
    try:
        return normalise_reference(text)
    except InvalidRequest as error:
        raise Refused(str(error)) from error


def plan_removal(draft: Draft, importer: Importer, request: control.RemoveImageRequest) -> list[str]:
    """Deletes the matching images and returns their names. Raises Refused."""
    store = draft.store
    matches = matching_images(caller_view(store).table(objects.Image), request.image)
    # If none of the matches is the importer's own, the access check at the commit refuses the removal.
    removed = [image for image in matches if _is_own(importer, image)] or matches
    removed_ids = {image.meta.id for image in removed}
    for image in removed:
        if (
            not request.force
            and _ids_with_same_content(store, image) <= removed_ids
            and users_of(unfiltered(store), image)
        ):
            users = ", ".join(users_of(caller_view(store), image)) or "services of another app or tenant"
            raise Refused(
                f"image {image.meta.name} is used by {users}; remove these first, or use --force", Kind.NOT_POSSIBLE
            )
        draft.delete(image)
    return list(dict.fromkeys(image.meta.name for image in removed))


def _is_own(importer: Importer, image: objects.Image) -> bool:
    return not importer.scopes[0].app or scope_of(image) in importer.scopes


def plan_prune(draft: Draft, importer: Importer, request: control.PruneImagesRequest) -> control.PruneImagesReply:
    """Removes the images that nothing needs and that arrived at least `request.unused_ms` ago."""
    reply = control.PruneImagesReply()
    sizes: dict[str, int] = {}
    for image in sorted(unused_images(draft.store), key=lambda image: image.meta.name):
        if is_project_files(image.meta.name):
            continue  # a deploy may be about to use them, and they expire automatically
        if not _is_own(importer, image):
            continue
        added_unix_ms = max(image.meta.created_unix_ms, image.pulled_unix_ms)
        if draft.now_unix_ms - added_unix_ms < request.unused_ms:
            continue
        reply.removed.append(image.meta.name)
        sizes[image.manifest_digest] = image.size_bytes
        if not request.plan_only:
            draft.delete(image)
    reply.size_bytes = sum(sizes.values())
    return reply
