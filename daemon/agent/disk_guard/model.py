"""The places that tasks write to, and what is measured of them and of their file systems. Pure."""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from proto.disk_pb2 import DiskStop


class Amount(NamedTuple):
    """The two resources of a file system. `BYTES` and `INODES` index it."""

    bytes: int = 0
    inodes: int = 0


BYTES, INODES = RESOURCES = (0, 1)
NOTHING = Amount()


class Level(NamedTuple):
    """How full a file system is. `free` is what a process without privileges can use. A size of 0 is not counted."""

    size: Amount
    used: Amount
    free: Amount

    @classmethod
    def of(cls, status: os.statvfs_result) -> Level:
        size = Amount(status.f_blocks * status.f_frsize, status.f_files)
        used = Amount(size.bytes - status.f_bfree * status.f_frsize, status.f_files - status.f_ffree)
        return cls(size, used, Amount(status.f_bavail * status.f_frsize, status.f_favail))


class Place(NamedTuple):
    """A folder that tasks write to, or the deleted files that a task holds open. `id`: of the volume or container."""

    kind: DiskStop.Place.ValueType
    id: str


@dataclass(frozen=True)
class Owned:
    """A place with its owners. `root`: the configured folder that it is in; None: it can be on any file system."""

    root: Path | None
    path: Path | None
    tenant: str
    writers: tuple[str, ...] = ()  # ids of the tasks that can write to it now
    name: str = ""  # of a named volume; the mount point of an anonymous one
    began_empty: bool = False  # while this daemon ran, so that all it holds is growth


@dataclass(frozen=True)
class Snapshot:
    """One file system at one moment. `sizes` lacks the places that were not measured yet. `written`: by task id, the
    bytes that its processes have written anywhere."""

    at_s: float
    level: Level
    sizes: Mapping[Place, Amount]
    written: Mapping[str, int] = field(default_factory=dict)


@dataclass(frozen=True)
class Verdict:
    """A task that must stop. `urgent`: there is no time for its grace period."""

    task_id: str
    stop: DiskStop
    urgent: bool
