"""Asks registries whether the images of services are outdated. It pulls nothing, and changes nothing."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import TYPE_CHECKING, NamedTuple, TypeVar

import trio

from daemon.leader.context import VoterContext
from daemon.leader.loops import Loop, changes_to
from daemon.node.errors import Refused
from daemon.state.images import Importer, image_of_digest, scopes_for, tenant_scope
from daemon.state.tenants import Strictness, tenant_of
from daemon.workloads.images.allowed_registries import check_origin, repository_of
from daemon.workloads.images.pulls import ImagePulls
from daemon.workloads.images.versions import newer_tags
from proto import objects_pb2 as objects
from proto.image_updates_pb2 import ImageUpdate
from proto.process.fault_boundary import describe
from raft.store import Store
from runtime.errors import RuntimeFailure
from runtime.images.manifests import host_architecture
from runtime.images.names import normalise_reference
from runtime.registry.address import Source, parse_name

logger = logging.getLogger(__name__)

if TYPE_CHECKING:
    from runtime.registry.pull import Puller

CHECKS_AT_ONCE_MAX = 4  # per tenant
CHECK_S_MAX = 120.0  # timeout for one image
RECHECK_S = 86_400.0  # between two checks of an image for the outdated-image alert
RECHECK_AFTER_FAILURE_S = 3_600.0
POLL_INTERVAL_S = 600.0

T = TypeVar("T")


class _RunningImage(NamedTuple):
    tenant: str
    image: str
    digest: str
    index_digest: str
    pulled: bool


def _running_image(store: Store, service: objects.Service) -> _RunningImage:
    stored = image_of_digest(store, scopes_for(store, service), service.image_digest) or objects.Image()
    name = service.spec.container.image
    return _RunningImage(
        tenant_of(service), name, service.image_digest, stored.index_digest, bool(stored.pulled_unix_ms)
    )


def _wants_alert(service: objects.Service) -> bool:
    return bool(service.spec.alerts.outdated_image)


class ImageUpdates:
    """Checks images on the leader. `of_services` holds the last result of each service that wants the alert, by id."""

    def __init__(self, voter: VoterContext, pulls: ImagePulls) -> None:
        self._voter = voter
        self._pulls = pulls
        self._limiters: dict[str, trio.CapacityLimiter] = {}
        self._cached_results: dict[_RunningImage, tuple[ImageUpdate, float]] = {}  # with the time of the next check
        self.of_services: dict[str, ImageUpdate] = {}

    def loop(self) -> Loop:
        return Loop("image updates", POLL_INTERVAL_S, self._work, wakes=changes_to("services"), settle_s=5)

    async def check(self, services: Iterable[objects.Service], untrusted: bool) -> list[ImageUpdate]:
        """Returns one result for each image. `untrusted` means that the caller is not an admin."""
        users: dict[_RunningImage, list[str]] = {}
        for service in services:
            users.setdefault(_running_image(self._voter.store, service), []).append(
                f"{service.app}/{service.meta.name}"
            )
        updates = await self._check_all(users, untrusted)
        for running, names in users.items():
            updates[running].services.extend(sorted(names))
        return [updates[key] for key in sorted(updates)]

    async def _work(self) -> None:
        store = self._voter.store
        now_s = trio.current_time()
        running_images = {
            service.meta.id: _running_image(store, service)
            for service in store.table(objects.Service).where(_wants_alert)
        }
        images = set(running_images.values())
        self._cached_results = {
            key: last for key, last in self._cached_results.items() if key in images and last[1] > now_s
        }
        for key, update in (await self._check_all(images - self._cached_results.keys(), False)).items():
            self._cached_results[key] = update, now_s + (RECHECK_AFTER_FAILURE_S if update.problem else RECHECK_S)
        self.of_services = {service_id: self._cached_results[key][0] for service_id, key in running_images.items()}

    async def _check_all(self, images: Iterable[_RunningImage], untrusted: bool) -> dict[_RunningImage, ImageUpdate]:
        updates = {
            image: ImageUpdate(image=image.image, tenant=image.tenant, running_digest=image.digest) for image in images
        }
        async with trio.open_nursery() as nursery:
            for running, update in updates.items():
                nursery.start_soon(self._check, running, untrusted, update)
        return updates

    async def _check(self, running: _RunningImage, untrusted: bool, update: ImageUpdate) -> None:
        tagged_name, at, _ = running.image.partition("@")
        if not running.pulled or (at and ":" not in tagged_name.rpartition("/")[2]):
            update.state = ImageUpdate.STATE_PINNED if running.pulled else ImageUpdate.STATE_LOCAL
            return
        store = self._voter.store
        tenant = running.tenant
        importer = Importer(tenant, (tenant_scope(store, tenant),), untrusted or tenant in Strictness(store))
        update.state = ImageUpdate.STATE_UNKNOWN
        async with self._limiters.setdefault(tenant, trio.CapacityLimiter(CHECKS_AT_ONCE_MAX)):
            with trio.move_on_after(CHECK_S_MAX) as timeout:
                try:
                    check_origin(store, tenant, f"image {tagged_name}", repository_of(normalise_reference(tagged_name)))
                    parts = parse_name(tagged_name)
                    # ask the registry first: a mirror may lag behind
                    sources = self._pulls.sources(importer, parts)[::-1]
                    async with self._pulls.puller(importer) as puller:
                        await _query_registry(puller, sources, parts.reference, running, update)
                except (RuntimeFailure, Refused) as error:
                    update.problem = str(error)
                except Exception as error:  # it must not end the checks of other images
                    update.problem = describe(error)
                    logger.exception("image %s cannot be checked", tagged_name)
            if timeout.cancelled_caught:
                update.problem = f"the registry did not answer within {CHECK_S_MAX:g} s"


async def _query_registry(
    puller: Puller, sources: Sequence[Source], tag: str, running: _RunningImage, update: ImageUpdate
) -> None:
    async def digest_at(source: Source) -> str:
        if (current_digest := await puller.digest_now(source, tag)) and current_digest in (
            running.digest,
            running.index_digest,
        ):
            return running.digest
        # A multi-platform index also changes when only another architecture's image does, so compare the image itself.
        return await puller.platform_digest(source, tag, host_architecture())

    digest = await _first_answer(sources, digest_at)
    if digest == running.digest:
        update.state = ImageUpdate.STATE_CURRENT
    else:
        update.state = ImageUpdate.STATE_NEW_DIGEST
        update.new_digest = digest
    if any(map(str.isdigit, tag)):
        tags = await _first_answer(sources, puller.tags)
        update.newer_tag, update.newer_major_tag = await trio.to_thread.run_sync(newer_tags, tag, tags)


async def _first_answer(sources: Sequence[Source], query: Callable[[Source], Awaitable[T]]) -> T:
    """Returns the first successful answer. If all sources fail, raises the first one's error."""
    failures = []
    for source in sources:
        try:
            return await query(source)
        except RuntimeFailure as error:
            failures.append(error)
    raise failures[0]
