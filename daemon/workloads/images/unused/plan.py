"""Decides which images to remove because they have long been unused, or because disks are full. Pure.

Apart from project files, only pulled images are removed: they can be pulled again, while loaded ones have no other
source.
"""

from __future__ import annotations

import itertools
from dataclasses import dataclass

from daemon.node.host.disk_space import CONDITION
from daemon.state.draft import Draft
from daemon.state.images import ImageScope, digests_of, scope_of, scopes_for, unused_images
from daemon.state.tasks import ended
from proto import objects_pb2 as objects
from proto.formats.shipped_files import is_project_files
from raft.store import Store

DAY_MS = 86_400_000
PROJECT_FILES_UNUSED_MS = 3_600_000  # files of a project that no revision uses: a deploy sends them before it begins
PRESSURE_UNUSED_MS_MIN = 3_600_000  # of what goes because a disk is full: it may be deployed any moment


@dataclass(frozen=True)
class RemovedImage:
    """Describes an image that is removed from the cluster."""

    name: str
    size_bytes: int
    why: str


def plan_image_ages(draft: Draft, keep_days: int) -> list[RemovedImage]:
    """Records since when each image is unused, and removes those unused for `keep_days` (0 turns that off). If hosts
    report full disks, it also removes the longest unused one: one per round, since only its removal shows how much
    that frees."""
    store = draft.store
    now_unix_ms = draft.now_unix_ms
    leaving = []
    images = list(store.table(objects.Image))
    free = {image.meta.id for image in unused_images(store)}
    used_last = _used_last(store) if free else {}
    since: dict[str, int] = {}
    for image in images:
        if image.meta.id in free:
            known = image.unused_since_unix_ms or now_unix_ms
            used_unix_ms = used_last.get((scope_of(image), image.manifest_digest), 0)
            since[image.meta.id] = max(known, used_unix_ms, image.pulled_unix_ms)
    going: dict[str, str] = {}
    pulled = [image for image in images if image.meta.id in since and image.pulled_unix_ms]
    if keep_days:
        for image in pulled:
            if now_unix_ms - since[image.meta.id] >= keep_days * DAY_MS:
                going[image.meta.id] = f"nothing has used it for {keep_days} days"
    for image in images:
        unused_ms = now_unix_ms - since.get(image.meta.id, now_unix_ms)
        if is_project_files(image.meta.name) and unused_ms >= PROJECT_FILES_UNUSED_MS:
            going[image.meta.id] = "no version of a service has these files"
    full = {node.meta.id: node.meta.name for node in store.table(objects.Node).where(disk_is_full)}
    if full:
        old = [
            image
            for image in pulled
            if image.meta.id not in going
            and now_unix_ms - since[image.meta.id] >= PRESSURE_UNUSED_MS_MIN
            and full.keys() & set(image.node_ids)
        ]
        for image in sorted(old, key=lambda image: (since[image.meta.id], image.meta.name))[:1]:
            names = ", ".join(sorted(full[node] for node in full.keys() & set(image.node_ids)))
            going[image.meta.id] = f"nothing uses it, and the disk of {names} is full"
    for image in images:
        if image.meta.id in going:
            draft.delete(image)
            leaving.append(RemovedImage(image.meta.name, image.size_bytes, going[image.meta.id]))
        elif image.unused_since_unix_ms != since.get(image.meta.id, 0):
            noted = draft.edit(image)
            noted.unused_since_unix_ms = since.get(image.meta.id, 0)
    return leaving


def _used_last(store: Store) -> dict[tuple[ImageScope, str], int]:
    """Returns when the last stored task of each image ended, by scope and manifest digest."""
    found: dict[tuple[ImageScope, str], int] = {}
    for task in store.table(objects.Task).where(ended):
        for key in itertools.product(scopes_for(store, task), digests_of(task)):
            found[key] = max(found.get(key, 0), task.status.finished_unix_ms)
    return found


def disk_is_full(node: objects.Node) -> bool:
    """Returns whether the node reports a disk above its high watermark, with nothing more to free."""
    return any(condition.kind == CONDITION for condition in node.conditions)
