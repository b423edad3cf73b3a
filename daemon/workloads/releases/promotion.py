"""Gives a deploy the images of another app's release, for example to promote staging to production. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from copy import deepcopy
from dataclasses import dataclass, field

from daemon.node.errors import Kind, Refused
from daemon.state.lookup import find_app
from daemon.state.releases import find_release, release_number_of, releases_of, require_specs, services_of
from daemon.workloads.images.allowed_registries import repository_of
from daemon.workloads.images.plan import valid_reference
from daemon.workloads.releases.outcome import DONE, outcome_of
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.releases_pb2 import Release, ReleasedService, ReleaseName
from raft.store import Store


@dataclass
class Promotion:
    """Holds the app with the release's images, and their digests by name."""

    app: control.AppSpec
    release: Release
    digests: dict[str, str] = field(default_factory=dict)
    warnings: list[str] = field(default_factory=list)


def promote(
    store: Store, app: control.AppSpec, source: ReleaseName, built: Collection[str], now_unix_ms: int
) -> Promotion:
    """Returns the app with the images of the `source` release, matching services by name. Raises Refused.

    `built` has the images that the app's Compose files say how to build.
    """
    promotion = Promotion(deepcopy(app), _source_release(store, app.tenant, source, now_unix_ms))
    release = promotion.release
    label = f"release {promotion.release.number} of {promotion.release.app}"
    if not set(app.services).intersection(release.services):
        raise Refused(f"{label} has none of these services", Kind.NOT_POSSIBLE)
    for name in sorted(app.services):
        if (tested_service := release.services.get(name)) is None:
            continue
        if (image := app.services[name].container.image) in built or not _is_stand_in(store, tested_service, image):
            _take_images(promotion, name, tested_service, built, label)
        else:
            tested_image = tested_service.spec.container.image
            promotion.warnings.append(
                f"service {name} keeps the image {image}, since {label} has {tested_image} instead"
            )
    for name in sorted(app.services):
        if (image := app.services[name].container.image) in built and image not in promotion.digests:
            raise Refused(f"service {name} is built from sources, and is not in {label}", Kind.NOT_POSSIBLE)
    return promotion


def with_other_files(promotion: Promotion) -> Iterator[str]:
    """Yields the services whose uploaded project files (`mount.shipped`) differ from those in the release."""
    for name in sorted(set(promotion.app.services).intersection(promotion.release.services)):
        mounts = promotion.release.services[name].spec.container.mounts
        tested_digests = {mount.target: mount.shipped.digest for mount in mounts if mount.shipped.digest}
        new_mounts = (mount for mount in promotion.app.services[name].container.mounts if mount.shipped.digest)
        if any(tested_digests.get(mount.target, mount.shipped.digest) != mount.shipped.digest for mount in new_mounts):
            yield name


def _source_release(store: Store, tenant: str, source: ReleaseName, now_unix_ms: int) -> Release:
    app = find_app(store, source.app)
    if app.meta.tenant != tenant:
        raise Refused(f"app {source.app} is in another tenant", Kind.NOT_POSSIBLE)
    release = require_specs(find_release(store, app, source.number))
    if source.number:
        return release
    releases = releases_of(store, app)
    problem = ""
    if release.state != Release.STATE_DONE and outcome_of(store, app, release, now_unix_ms, settle=False) != DONE:
        problem = "has failed" if release.state == Release.STATE_FAILED else "has not finished"
    for name, service in sorted(services_of(store, app).items()):
        if release_number_of(releases, service, service.generation) != release.number:
            problem = problem or f"is not what its service {name} runs"
    if problem:
        raise Refused(
            f"release {release.number} of {release.app} {problem}; see `fairway history {release.app}`, "
            f"and name a release as {release.app}:NUMBER",
            Kind.NOT_POSSIBLE,
        )
    return release


def _is_stand_in(store: Store, tested_service: ReleasedService, image: str) -> bool:
    """Returns whether the release has another program in the image's place, such as a mail server for tests."""
    is_built = any(
        other.HasField("build") for other in store.table(objects.Image).by("manifest", tested_service.image_digest)
    )
    return not is_built and repository_of(valid_reference(image)) != repository_of(tested_service.spec.container.image)


def _take_images(
    promotion: Promotion, name: str, tested_service: ReleasedService, built: Collection[str], source: str
) -> None:
    container = promotion.app.services[name].container
    tested_container = tested_service.spec.container
    if (
        container.image not in built
        and container.image != tested_container.image
        and any(map(_holds_data, container.mounts))
    ):
        raise Refused(  # the images may be different major versions of a database
            f"service {name} keeps data, and has the image {container.image} here "
            f"but {tested_container.image} in {source}; name the same image in both",
            Kind.NOT_POSSIBLE,
        )
    images: list[tuple[objects.ContainerSpec | objects.InitTask, str, str]] = [
        (container, tested_container.image, tested_service.image_digest)
    ]
    if len(container.init_tasks) == len(tested_container.init_tasks):
        pairs = zip(container.init_tasks, tested_container.init_tasks, strict=True)
        images += [(init, other.image, other.image_digest) for init, other in pairs if init.image and other.image]
    for target_container, image, digest in images:
        if not digest:
            raise Refused(f"{source} never got the image {image}", Kind.NOT_POSSIBLE)
        target_container.image = target_container.image if target_container.image in built else image
        if promotion.digests.setdefault(target_container.image, digest) != digest:
            raise Refused(
                f"the services that share {target_container.image} here have different images in {source}",
                Kind.CONFLICT,
            )


def _holds_data(mount: objects.Mount) -> bool:
    return not (mount.read_only or mount.shipped.digest or mount.kind == objects.Mount.KIND_TMPFS)
