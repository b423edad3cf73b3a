"""Decides which missing images to pull for services, and when to retry. Pure.

An image is missing if the cluster does not know its name, or if it was pulled and no host has it any more. The second
kind is pulled by its digest, since its tag may have moved.

An `Importer` describes the tenant or app for which an image is pulled, and with which rights.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from daemon.state.images import (
    ImageScope,
    Importer,
    Scopes,
    app_scopes,
    digests_of,
    find_image,
    image_of_digest,
    image_uses,
    is_to_be_pulled_again,
    scopes_for,
    tenant_scope,
)
from daemon.state.tenants import Strictness, deployed_to, grants_in, tenant_of
from daemon.workloads.images.allowed_registries import origin_of
from proto import objects_pb2 as objects
from proto.process.backoff import delay_after
from proto.rules.roles import covers_app
from raft.store import Store

RETRY_S_MIN = 15.0
RETRY_S_MAX = 900.0  # refused requests count against registries' rate limits too


@dataclass
class PullAttempt:
    """Records a failed pull and when to retry it."""

    next_s: float
    wait_s: float
    failure: str

    @classmethod
    def after(cls, before: PullAttempt | None, now_s: float, failure: str) -> PullAttempt:
        wait_s = RETRY_S_MIN if before is None else delay_after(2, before.wait_s, RETRY_S_MAX)
        return cls(now_s + wait_s, wait_s, failure)


def images_to_pull_by_importer(store: Store) -> dict[Importer, list[str]]:
    """Returns the distinct names of missing images that may be pulled, by importer, the most urgent first."""
    by_app: dict[ImageScope, set[str]] = {}
    lost_digests = {
        image.manifest_digest for image in store.table(objects.Image) if is_to_be_pulled_again(store, image)
    }
    for tenant, app_name, digest in image_uses(store) if lost_digests else ():
        if digest in lost_digests and (name := _lost_name(store, app_scopes(store, tenant, app_name), digest)):
            by_app.setdefault(ImageScope(tenant, app_name), set()).add(name)
    for service in store.table(objects.Service).where(_lacks_image):
        for name in unknown_images(service):
            if find_image(store, scopes_for(store, service), name) is None:
                by_app.setdefault(ImageScope(tenant_of(service), service.app), set()).add(name)
    if not by_app:
        return {}
    # It is not known who deployed a service, so its image is pulled with the least rights of all who could have.
    strict_tenants = Strictness(store)
    granted_apps = {
        (grant.tenant, grant.app) for grants in grants_in(store) for grant in grants if deployed_to([grant])
    }
    by_importer: dict[Importer, set[str]] = {}
    for app, names in by_app.items():
        is_granted = any(tenant == app.tenant and name and covers_app(name, app.app) for tenant, name in granted_apps)
        scope = app if is_granted else tenant_scope(store, app.tenant)
        by_importer.setdefault(Importer(app.tenant, (scope,), untrusted=app.tenant in strict_tenants), set()).update(
            names
        )
    services = store.table(objects.Service) if lost_digests else ()
    awaited = {name for service in services for name in awaited_images(store, service)}  # others serve only rollbacks
    return {
        importer: sorted(names, key=lambda name: (name not in awaited, name)) for importer, names in by_importer.items()
    }


def awaited_images(store: Store, service: objects.Service) -> Iterator[str]:
    """Yields the names under which the images that the service's current version lacks are pulled."""
    yield from unknown_images(service)
    scopes = scopes_for(store, service)
    yield from filter(None, (_lost_name(store, scopes, digest) for digest in sorted(digests_of(service))))


def _lost_name(store: Store, scopes: Scopes, digest: str) -> str:
    image = image_of_digest(store, scopes, digest)
    return f"{origin_of(image)}@{digest}" if image is not None and is_to_be_pulled_again(store, image) else ""


def _lacks_image(service: objects.Service) -> bool:
    return not service.removing and next(unknown_images(service), None) is not None


def settings_version(store: Store, tenant: str) -> frozenset[tuple[str, int]]:
    """Returns a value that changes whenever a pull that was refused to the tenant might succeed."""
    metas = [registry.meta for registry in store.table(objects.Registry) if registry.meta.tenant in ("", tenant)]
    metas += [candidate.meta for candidate in store.table(objects.Tenant) if candidate.meta.name == tenant]
    return frozenset((meta.id, meta.version) for meta in metas)


def unknown_images(service: objects.Service) -> Iterator[str]:
    """Yields the unresolved images of a service's container and init tasks that may be pulled."""
    container = service.spec.container
    if container.pull_policy == objects.PULL_POLICY_NEVER:
        return
    if not service.image_digest:
        yield container.image
    for init in container.init_tasks:
        if init.image and not init.image_digest:
            yield init.image


def next_due(names: list[str], tries: dict[str, PullAttempt], now_s: float) -> tuple[str | None, float]:
    """Returns the image to pull now, or None and the seconds to wait."""
    waits = []
    for name in names:
        before = tries.get(name)
        if before is None or before.next_s <= now_s:
            return name, 0.0
        waits.append(before.next_s - now_s)
    return None, min(waits, default=RETRY_S_MAX)
