"""A store with images, for tests of their planners."""

from __future__ import annotations

import itertools

from daemon.state.draft import Draft
from daemon.state.images import SHARED, Importer
from daemon.workloads.images import plan as image_plan
from daemon.workloads.images.plan import NewImage
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.formats.shipped_files import ARCHITECTURE, OPERATING_SYSTEM, is_project_files
from raft.store import Store
from raft.transaction import TransactionBuilder
from runtime.model import LoadedImage
from tests.daemon.cluster_model import ClusterModel
from tests.daemon.plans import run_plan, transaction_of

ADMIN = Importer("default", (SHARED,))


def digest(character: str) -> str:
    return "sha256:" + 64 * character


class Images:
    """A store, and images that come and go in it."""

    def __init__(self) -> None:
        self.model = ClusterModel()
        self._ids = itertools.count()
        for image in list(self.store.table(objects.Image)):
            self.commit(TransactionBuilder().delete(image))

    @property
    def store(self) -> Store:
        return self.model.store

    def new_id(self) -> str:
        return f"made-{next(self._ids)}"

    def commit(self, builder: TransactionBuilder) -> None:
        if len(builder):
            self.model.apply(builder)

    def arrive(self, name: str, character: str, index: str = "", pulled_unix_ms: int = 0) -> None:
        platform = (ARCHITECTURE, OPERATING_SYSTEM) if is_project_files(name) else ("amd64", "linux")
        image = LoadedImage(name, digest(character), digest("f"), *platform, 1000)
        arrived = NewImage(image, digest(index) if index else "", pulled_unix_ms)
        self.commit(
            transaction_of(image_plan.plan_arrival, Draft(self.store, 0, self.new_id), ADMIN, [arrived], "node-1")
        )

    def serve(self, name: str, character: str = "", earlier: str = "") -> None:
        service = objects.Service(app="shop", image_digest=digest(character) if character else "")
        service.meta.id, service.meta.name, service.meta.format = self.new_id(), "web", 1
        service.meta.tenant = "default"
        service.spec.container.image = name
        if earlier:
            service.revisions.add(image_digest=digest(earlier))
        self.commit(TransactionBuilder().create(service))

    def names(self) -> dict[str, str]:
        return {image.meta.name: image.manifest_digest[7:8] for image in self.store.table(objects.Image)}

    def remove(self, text: str, force: bool = False) -> None:
        request = control.RemoveImageRequest(image=text, force=force)
        self.commit(transaction_of(image_plan.plan_removal, Draft(self.store, 0, str), ADMIN, request))

    def prune(self, plan_only: bool = False, unused_ms: int = 0) -> list[str]:
        request = control.PruneImagesRequest(plan_only=plan_only, unused_ms=unused_ms)
        reply, builder = run_plan(
            image_plan.plan_prune, Draft(self.store, self.model.now_unix_ms + 1, str), ADMIN, request
        )
        self.commit(builder)
        return list(reply.removed)
