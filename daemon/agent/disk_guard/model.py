"""Defines the locations that tasks write to, and measurements of them and their file systems. Pure."""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from proto.disk_pb2 import DiskStop


class Amount(NamedTuple):
    """Holds the two resources of a file system. `BYTES` and `INODES` index it."""

    bytes: int = 0
    inodes: int = 0


BYTES, INODES = RESOURCES = (0, 1)
NOTHING = Amount()


class DiskUsage(NamedTuple):
    """Describes how full a file system is.

    `free` is what unprivileged processes can use. A resource whose size is 0 is not counted by the file system, and is
    ignored.
    """

    size: Amount
    used: Amount
    free: Amount

    @classmethod
    def of(cls, status: os.statvfs_result) -> DiskUsage:
        size = Amount(status.f_blocks * status.f_frsize, status.f_files)
        used = Amount(size.bytes - status.f_bfree * status.f_frsize, status.f_files - status.f_ffree)
        return cls(size, used, Amount(status.f_bavail * status.f_frsize, status.f_favail))


class Location(NamedTuple):
    """Identifies a folder that tasks write to, or a task's open deleted files, by volume or container `id`."""

    kind: DiskStop.Place.ValueType
    id: str


@dataclass(frozen=True)
class LocationInfo:
    """Describes a location and its owners.

    `root` is the configured folder above it, or None if it can be on any file system.
    """

    root: Path | None
    path: Path | None
    tenant: str
    writers: tuple[str, ...] = ()  # ids of the tasks that can write to it now
    name: str = ""  # the name of a named volume, or the mount point of an anonymous one
    began_empty: bool = False  # created while this daemon ran, so all its content counts as growth


@dataclass(frozen=True)
class Snapshot:
    """Records one file system at one moment. `sizes` omits locations that are not measured yet. `written` maps task
    ids to the bytes that their processes have written anywhere."""

    at_s: float
    usage: DiskUsage
    sizes: Mapping[Location, Amount]
    written: Mapping[str, int] = field(default_factory=dict)


@dataclass(frozen=True)
class Verdict:
    """Names a task that must stop. If `urgent`, there is no time for its grace period."""

    task_id: str
    stop: DiskStop
    urgent: bool
