"""Pulls images on the leader. Other hosts fetch them from it and from each other, so a registry is read only once.

An `Importer` describes who pulls an image, and into which *scopes*: the image namespaces of the cluster, a tenant or an
app.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TYPE_CHECKING, Protocol, TypeVar

import trio

from daemon.leader.context import VoterContext
from daemon.node.errors import Kind, Refused
from daemon.node.identity.registry_sealing import opened_password
from daemon.node.runtime_failures import as_refusal
from daemon.state.draft import Draft, Plan
from daemon.state.images import SHARED, Importer, Scopes, find_image, is_held, name_on_hosts, scope_of
from daemon.workloads.images import registries
from daemon.workloads.images.allowed_registries import allows, check_origin, origin_of, repository_of
from daemon.workloads.images.internal_addresses import InternalAddresses
from daemon.workloads.images.offers import Offers
from daemon.workloads.images.plan import NewImage, plan_arrival, plan_name
from daemon.workloads.images.transfer_limits import PULLS, WAITING_MAX, TransferLimiter
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.formats.shipped_files import is_project_files
from proto.process import clock
from runtime.errors import InvalidRequest, RuntimeFailure
from runtime.images.manifests import Blob, host_architecture
from runtime.images.names import normalise_reference
from runtime.images.proof import Proof
from runtime.images.store import ImageStore
from runtime.model import LoadedImage
from runtime.registry.address import Endpoint, ImageName, MayConnect, Source, parse_name

if TYPE_CHECKING:
    from runtime.registry.pull import Puller, Resolved

logger = logging.getLogger(__name__)

PULL_S_MAX = 4 * 3600.0

R = TypeVar("R")


class Writes(Protocol):
    """Commits a pull's result, either on behalf of an API call or as the leader's own work."""

    async def commit(self, plan: Plan[R]) -> R: ...
    async def dry_run(self, plan: Plan[R]) -> R: ...


@dataclass
class Progress:
    """Tracks a pull's progress. Layers are in the image's order, and known once the manifest is."""

    layers: list[control.LayerProgress] = field(default_factory=list)
    by_digest: dict[str, control.LayerProgress] = field(default_factory=dict)

    def begin(self, layers: tuple[Blob, ...]) -> None:
        for layer in layers:
            entry = control.LayerProgress(digest=layer.digest, size_bytes=layer.size_bytes)
            self.by_digest.setdefault(layer.digest, entry)
        self.layers = list(self.by_digest.values())

    def note(self, layer: Blob, done_bytes: int, here: bool) -> None:
        """Records a layer's progress. `here` means that this host has the complete layer."""
        entry = self.by_digest.get(layer.digest)
        if entry is not None:
            entry.done_bytes = done_bytes
            entry.here = here


@dataclass(frozen=True)
class _Pull:
    importer: Importer
    writes: Writes
    name: str
    parts: ImageName
    refresh: bool
    progress: Progress


class ImagePulls:
    """Pulls images while this host leads. It exists as long as the host is in the cluster."""

    def __init__(
        self, context: VoterContext, images: ImageStore, limiter: TransferLimiter, arrived: Callable[[], None]
    ) -> None:
        self._context = context
        self._images = images
        self._on_image_arrived = arrived
        self.limiter = limiter
        self.offers = Offers(context)
        self._locks: dict[tuple[Scopes, str], trio.Lock] = {}  # held while a name is pulled

    async def pull(
        self, importer: Importer, writes: Writes, text: str, refresh: bool, progress: Progress
    ) -> tuple[objects.Image, bool]:
        """Returns the importer's image, and whether it was already there. Without `refresh`, no registry is
        contacted if the importer has an image of that name. Raises Refused."""
        try:
            name = normalise_reference(text)
            parts = parse_name(text)
        except InvalidRequest as error:
            raise Refused(str(error)) from error
        store = self._context.store
        async with self._name_lock(importer.scopes, name):
            images_by_scope = {
                scope: find_image(store, importer.lookup(store, scope), name) for scope in importer.scopes
            }
            existing = next(filter(None, images_by_scope.values()), None)
            if not refresh:
                missing = tuple(scope for scope, image in images_by_scope.items() if image is None)
                if existing is not None and not missing:
                    return existing, True
                importer = importer._replace(scopes=missing)
                existing = None
            check_origin(store, importer.tenant, f"image {text}", repository_of(name))
            try:
                with trio.fail_after(PULL_S_MAX):
                    return await self._pull(_Pull(importer, writes, name, parts, refresh, progress), existing)
            except RuntimeFailure as error:
                raise as_refusal(error) from error
            except trio.TooSlowError:
                raise Refused(f"image {text} took longer than {PULL_S_MAX / 3600:g} hours", Kind.UNAVAILABLE) from None

    async def check(self, importer: Importer, registry: objects.Registry) -> None:
        """Checks that a registry accepts this login. Raises Refused."""
        from runtime.registry.client import RegistryClient  # imported late, as in `puller`

        settings = registries.with_cluster_settings(self._context.store, registry)
        endpoint = registries.endpoint(settings, self._password_of)
        try:
            async with RegistryClient.opened(
                endpoint, partial(self._endpoint_of, importer), self._may_connect(importer)
            ) as client:
                await client.check()
        except RuntimeFailure as error:
            raise as_refusal(error) from error

    def puller(self, importer: Importer) -> Puller:
        from runtime.registry.pull import Puller  # imported late: it costs some MiB, and most hosts never pull

        return Puller(partial(self._endpoint_of, importer), self._may_connect(importer))

    def sources(self, importer: Importer, parts: ImageName) -> Sequence[Source]:
        """Returns the mirrors, followed by the registry itself."""
        return registries.sources(self._context.store, importer.tenant, parts, self._password_of)

    async def _pull(self, pull: _Pull, existing: objects.Image | None) -> tuple[objects.Image, bool]:
        store = self._context.store
        importer = pull.importer
        parts = pull.parts
        sources = self.sources(importer, parts)
        async with self.limiter.slot(PULLS, importer) as reservation, self.puller(importer) as puller:
            is_here = existing is not None and is_held(store, existing.manifest_digest)
            if existing is not None and is_here and allows(store, importer.tenant, origin_of(existing)):
                digest = parts.reference if parts.by_digest else await self._current_digest(puller, sources[-1], parts)
                if digest in (existing.index_digest or existing.manifest_digest, existing.manifest_digest):
                    # A host has the current image. Registries do not count a digest check against their pull limits.
                    return await self._renew_name(pull, existing), True
            resolved = await puller.resolve(pull.name, parts.reference, sources, host_architecture())
            manifest = resolved.manifest
            expected = LoadedImage(pull.name, manifest.digest, manifest.config.digest, "", "", manifest.total_bytes)
            await pull.writes.dry_run(self._plan_to_store(pull, expected, resolved))
            reservation.grow_to(manifest.total_bytes)
            image = await self._fetch(pull, puller, resolved)
        self._on_image_arrived()
        return store.get(objects.Image, image.meta.id) or image, False

    async def _fetch(self, pull: _Pull, puller: Puller, resolved: Resolved) -> objects.Image:
        progress = pull.progress
        manifest = resolved.manifest
        progress.begin(manifest.layers)
        logger.info("pulling image %s (%s) for tenant %s", pull.name, resolved.digest, pull.importer.tenant)
        # Unpack only in a one-host cluster. Otherwise it would delay the other hosts, which wait for the end of the
        # pull, and no task on this host may ever need the image.
        is_only_host = len(self._context.store.table(objects.Node)) == 1
        with self.offers.of(manifest) as offer:

            def note(layer: Blob, done_bytes: int, here: bool) -> None:
                if here and progress.by_digest[layer.digest].done_bytes:  # else the layer was here before this pull
                    offer(layer)
                progress.note(layer, done_bytes, here)

            on_hosts = replace(resolved, name=name_on_hosts(pull.importer.scopes[0], pull.name, manifest.digest))
            proof = await self._reusable_layers(pull.importer)
            pulled = await puller.fetch(self._images, on_hosts, note, unpack=is_only_host, proof=proof)
            images = await pull.writes.commit(
                self._plan_to_store(pull, replace(pulled.image, name=pull.name), resolved)
            )
        return images[0]

    def _plan_to_store(self, pull: _Pull, image: LoadedImage, resolved: Resolved) -> Plan[list[objects.Image]]:
        arrived = [NewImage(image, resolved.digest, clock.unix_ms())]
        node_id = self._context.identity.node_id
        return lambda draft: plan_arrival(draft, pull.importer, arrived, node_id, replace_apps=pull.refresh)

    async def _renew_name(self, pull: _Pull, existing: objects.Image) -> objects.Image:
        """Points the name at an up-to-date image again, since an app's own image of this name may be outdated."""
        if pull.parts.by_digest:
            return existing

        def plan(draft: Draft) -> objects.Image:
            current = draft.store.get(objects.Image, existing.meta.id)
            if current is None:
                raise Refused(f"image {pull.name} was removed meanwhile; try again", Kind.CONFLICT)
            return plan_name(draft, pull.importer, current, pull.name)

        return await pull.writes.commit(plan)

    async def _reusable_layers(self, importer: Importer) -> Proof | None:
        """Returns which local layers the importer may reuse; None means all, for an admin's pull into the shared
        images. The `Proof` lists the layers of the images that the importer already has access to."""
        if not importer.untrusted and importer.scopes == (SHARED,):
            return None
        store = self._context.store
        scopes = {lookup_scope for scope in importer.scopes for lookup_scope in importer.lookup(store, scope)}
        digests = {
            image.manifest_digest
            for image in store.table(objects.Image)
            if scope_of(image) in scopes and not is_project_files(image.meta.name)
        }
        return Proof(await self._images.claims(digests), self.limiter.folder)

    def _may_connect(self, importer: Importer) -> MayConnect | None:
        return InternalAddresses(self._context.store, importer.tenant).may_connect if importer.untrusted else None

    async def _current_digest(self, puller: Puller, source: Source, parts: ImageName) -> str:
        try:
            return await puller.digest_now(source, parts.reference)
        except RuntimeFailure:  # a mirror may still have the image
            return ""

    def _endpoint_of(self, importer: Importer, name: str) -> Endpoint:
        settings = registries.settings_for(self._context.store, importer.tenant, name)
        return registries.endpoint(settings, self._password_of)

    def _password_of(self, registry: objects.Registry) -> str:
        return opened_password(self._context.identity, registry)

    @contextlib.asynccontextmanager
    async def _name_lock(self, scopes: Scopes, name: str) -> AsyncIterator[None]:
        """Allows one pull of a name at a time, so that a second caller finds it done."""
        lock = self._locks.setdefault((scopes, name), trio.Lock())
        if lock.statistics().tasks_waiting >= WAITING_MAX:
            raise Refused(f"{WAITING_MAX} others wait for image {name} already", Kind.EXHAUSTED)
        try:
            async with lock:
                yield
        finally:
            if not lock.locked() and lock.statistics().tasks_waiting == 0:
                self._locks.pop((scopes, name), None)
