"""Classifies a container's writable layer as data, or as scratch files that the next start would write again."""

from __future__ import annotations

import re
import stat
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import NamedTuple, TypeAlias

from proto.objects_pb2 import TaskStatus
from runtime.walk import DEPTH_MAX, walk
from spec.volumes.anonymous import nearest_target

ENTRIES_MAX = 200_000  # a layer with more entries counts as data
PID_FILE_BYTES_MAX = 16
_TEMPORARY = re.compile(
    r"/(te?mp|\.?cache|__pycache__|logs?|sessions|\.npm|storage/framework)/"
    r"|^/(run|var/run|var/lib/nginx)/|(\.pid|sh_history)$"
)
_MOUNT_POINT = re.compile(r"^/etc/(hosts|hostname|resolv\.conf)$|/docker-init$")

Written: TypeAlias = TaskStatus.Written.ValueType  # what a layer holds: data, only scratch files or nothing


class LayerEntry(NamedTuple):
    path: str  # in the container
    mode: int
    size_bytes: int
    changed_unix_ms: int


def classify(entries: Iterable[LayerEntry], up_unix_ms: int) -> Written:
    """Returns whether a layer holds data, only scratch files or nothing. Does no I/O.

    A file counts as data if it has content, is not temporary, and changed after `up_unix_ms`, the end of start-up.
    """
    verdict = TaskStatus.WRITTEN_NOTHING
    for count, entry in enumerate(entries):
        if count >= ENTRIES_MAX or entry.path.count("/") >= DEPTH_MAX:  # the remaining entries are not examined
            return TaskStatus.WRITTEN_DATA
        if not stat.S_ISREG(entry.mode) or _MOUNT_POINT.search(entry.path):
            continue
        is_persistent = not _TEMPORARY.search(entry.path)
        if is_persistent and entry.size_bytes and entry.changed_unix_ms > up_unix_ms:
            return TaskStatus.WRITTEN_DATA
        if is_persistent or entry.size_bytes:
            verdict = TaskStatus.WRITTEN_SCRATCH
    return verdict


def data_by_target(entries: Iterable[LayerEntry], up_unix_ms: int, targets: Sequence[str]) -> dict[str, list[str]]:
    """Returns the paths of a layer's data by the mount point that would cover them, or "" if none would. Does no I/O.

    No file counts as temporary at a mount point, whatever its name.
    """
    paths: dict[str, list[str]] = {}
    for entry in islice(entries, ENTRIES_MAX):
        is_written = stat.S_ISREG(entry.mode) and entry.size_bytes and entry.changed_unix_ms > up_unix_ms
        if is_written and not _MOUNT_POINT.search(entry.path):
            target = nearest_target(entry.path, targets)
            if target or not _TEMPORARY.search(entry.path):
                paths.setdefault(target, []).append(entry.path)
    return paths


def entries_of(layer: Path) -> Iterator[LayerEntry]:
    """Yields a layer's entries, skipping those deleted during the walk. Does not follow links. Blocks."""
    for path, info in walk(layer):
        yield LayerEntry(path, info.st_mode, info.st_size, info.st_ctime_ns // 1_000_000)


def remove_stale_files(layer: Path) -> None:
    """Removes leftover sockets, PID files and readiness markers. The layer must not be in use. Blocks."""
    for entry in filter(_is_stale, islice(entries_of(layer), ENTRIES_MAX)):
        with suppress(OSError):
            Path(f"{layer}{entry.path}").unlink()


def _is_stale(entry: LayerEntry) -> bool:
    if not stat.S_ISREG(entry.mode):
        return stat.S_ISSOCK(entry.mode)
    if entry.path.endswith(".pid"):  # an image may come with an empty one that only its user can write to
        return 0 < entry.size_bytes <= PID_FILE_BYTES_MAX
    return not entry.size_bytes and entry.path.rpartition("/")[0] in ("/tmp", "/run")  # noqa: S108 - in the container
