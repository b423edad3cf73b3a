"""Turns what was found on a host's disks into items that are either removable or needed. Pure.

The parameter `sure` is true once the leader has sent this host the list of what is needed. An "unpacked" item is an
image's snapshots. Project files are the files that a deploy uploads for mounts, which are stored like images.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

from daemon.agent.garbage.plan import Item
from daemon.state.images import scope_of
from proto import objects_pb2 as objects
from proto.formats.shipped_files import is_project_files
from proto.objects_pb2 import Volume
from runtime.images.space import ImageSpace
from spec.volumes.trash import in_trash, whole_entry
from storage.volumes import LocalVolume

COPIES_KEPT = 2  # copies of an image that other hosts must have before this one evicts it
PARTIAL_KEPT_MS = 6 * 3_600_000  # how long the complete layers of a failed pull are kept for a retry
UPLOAD_KEPT_MS = 6 * 3_600_000  # how long to keep an image archive that was being loaded when the daemon ended
DAY_MS = 86_400_000
UNCHANGED_KEPT_MS = DAY_MS  # for an unused volume that has only its initial data; less if the disk fills
_IN_TRASH = "in the trash; see `fairway trash ls`"
UNSURE = "the leader has not yet said what is needed"
LOOSE = "loose"  # the id of the item for layers that belong to no image or container
CONTAINERS = "containers"  # the id of the item for layers that containers use


@dataclass(frozen=True)
class Folder:
    """Summarizes the files of one log, volume or upload."""

    id: str
    size_bytes: int
    changed_unix_ms: int


def image_items(
    space: ImageSpace,
    file_system: int,
    needed: Collection[str],
    spare: Collection[str],
    unused_unix_ms: Mapping[str, int],
    sure: bool,
    known: Iterable[objects.Image] = (),
) -> list[Item]:
    """Returns the items of the image store.

    `needed` has the digests that tasks here use, and is complete if `sure`. `spare` has the digests of images that
    other hosts keep. `known` has the cluster's images, for adding their tenants to the names.
    """
    items = []
    labels = {image.manifest_digest: _label(image) for image in sorted(known, key=scope_of, reverse=True)}
    for image in space.images:
        since_unix_ms = unused_unix_ms.get(image.digest, image.stored_unix_ms)
        name = labels.get(image.digest) or image.names[0]
        task_reason = "needed by a task on this host" if image.digest in needed else "" if sure else UNSURE
        copy_reason = "" if image.digest in spare else "fewer than two other hosts have a copy"
        if is_project_files(name):
            copy_reason = "voters keep the files of all projects"
        needed_by = task_reason or copy_reason
        items.append(
            Item("image", image.digest, name, file_system, image.blobs, needed_by, since_unix_ms, by_hand=False)
        )
        if image.snapshots:
            items.append(Item("unpacked", image.digest, name, file_system, image.snapshots, task_reason, since_unix_ms))
    if space.containers:
        needed_by = "in use by containers"
        items.append(Item("unpacked", CONTAINERS, "layers of containers", file_system, space.containers, needed_by))
    if space.loose or space.idle_leases:
        needed_by = "an image is being pulled or loaded" if space.writing else ""
        since_unix_ms = space.loose_since_unix_ms
        name = "layers of no image"
        items.append(Item("partial", LOOSE, name, file_system, space.loose, needed_by, since_unix_ms, PARTIAL_KEPT_MS))
    return items


def _label(image: objects.Image) -> str:
    return f"{image.meta.name} (tenant {image.meta.tenant})" if image.meta.tenant else ""


def log_items(
    logs: Iterable[Folder], file_system: int, in_use: Callable[[str], bool], keep_days: int, sure: bool
) -> list[Item]:
    """Returns an item for each log. Logs are named after their tasks."""
    items = []
    keep_ms = keep_days * DAY_MS if keep_days else None
    for log in logs:
        needed_by = "the task is running" if in_use(log.id) else "" if sure else UNSURE
        parts = {f"log/{log.id}": log.size_bytes}
        items.append(Item("log", log.id, log.id, file_system, parts, needed_by, log.changed_unix_ms, keep_ms))
    return items


def volume_items(
    volumes: Iterable[tuple[LocalVolume, Folder]],
    file_system: int,
    known: Collection[str],
    in_use: Callable[[str], bool],
    sure: bool,
    unchanged: Collection[str] = (),
    trashed: Collection[str] = (),
) -> list[Item]:
    """Returns an item for each volume.

    A named volume that is not `known` to the cluster is removed only on request: the cluster may have been restored
    from a backup that predates it. `unchanged` volumes are removed without a request: they have only their initial
    data, which another host now has too.
    """
    items = []
    for volume, folder in volumes:
        parts = {f"volume/{volume.id}": folder.size_bytes}
        since_unix_ms = folder.changed_unix_ms
        keep_ms = None
        is_disposable = False
        name = f"{volume.app}/{volume.name}" if volume.name else f"anonymous, of task {volume.task_id}"
        needed_by = "" if sure else UNSURE
        if volume.id in trashed:
            needed_by = _IN_TRASH
        elif volume.task_id:
            needed_by = "in use by a task" if in_use(volume.task_id) else "anonymous volumes stay with their service"
        elif volume.id in known:
            needed_by = "named volumes stay until `fairway volume rm`"
        elif volume.id in unchanged:
            keep_ms = UNCHANGED_KEPT_MS
            is_disposable = True
        items.append(
            Item(
                "volume",
                volume.id,
                name,
                file_system,
                parts,
                needed_by,
                since_unix_ms,
                keep_ms,
                by_pressure=is_disposable,
                to_trash=not is_disposable,
            )
        )
    return items


def with_removals(items: Iterable[Item], volumes: Iterable[Volume]) -> list[Item]:
    """Returns the items as the host's volume records describe them now: in the trash, being deleted, or gone."""
    volumes_by_id = {volume.meta.id: volume for volume in volumes}
    current_items = []
    for item in items:
        if item.kind == "volume" and (volume := volumes_by_id.get(item.id)) is not None:
            entry = whole_entry(volume)
            changed = replace(item, is_recorded=True, trash_id=entry.id if in_trash(volume) else "")
            if volume.discard or entry.is_being_deleted:
                changed = replace(changed, is_being_deleted=True, needed_by="its deletion is under way")
            elif in_trash(volume):
                changed = replace(changed, needed_by=_IN_TRASH)
            current_items.append(changed)
        elif not item.is_recorded:
            current_items.append(item)
    return current_items


def upload_items(files: Iterable[Folder], file_system: int, now_unix_ms: int) -> list[Item]:
    """Returns an item for each archive of `image load`. A recent one may still be loading, and is kept."""
    items = []
    for file in files:
        needed_by = "a load may still be running" if now_unix_ms - file.changed_unix_ms < UPLOAD_KEPT_MS else ""
        parts = {f"upload/{file.id}": file.size_bytes}
        items.append(
            Item("upload", file.id, file.id, file_system, parts, needed_by, file.changed_unix_ms, UPLOAD_KEPT_MS)
        )
    return items


def retaining_hosts(digest: str, holders: Iterable[str]) -> list[str]:
    """Returns the hosts that keep an image when disks fill. Every host computes the same ones, and they differ by
    image (rendezvous hashing: Thaler, Ravishankar, doi 10.1109/90.663936)."""
    ranked_hosts = sorted(set(holders), key=lambda node: hashlib.sha256(f"{digest} {node}".encode()).digest())
    return ranked_hosts[:COPIES_KEPT]


def other_retaining_hosts(images: Sequence[objects.Image], nodes: Collection[str], digest: str, own: str) -> list[str]:
    """Returns the other hosts that retain an image, so that this host, whose id is `own`, may evict it.

    The list is empty if this host must retain the image or the cluster lacks it.

    Project files are never evicted for space: daemon/agent/project_file_access.py decides who keeps them.
    """
    if any(image.manifest_digest == digest and is_project_files(image.meta.name) for image in images):
        return []
    holders = {node for image in images if image.manifest_digest == digest for node in image.node_ids if node in nodes}
    retaining_ids = retaining_hosts(digest, holders)
    return retaining_ids if len(retaining_ids) == COPIES_KEPT and own not in retaining_ids else []
