"""What users may ask of a volume, and what each driver can do."""

from __future__ import annotations

import enum
from dataclasses import dataclass

from proto.storage_pb2 import Storage
from spec.kinds import Choice, Duration, Integer, Size, Text, Texts, one_of
from spec.problems import At
from spec.table import Field, Table
from spec.words import bytes_text

LOCAL, IMAGE, MEMORY, BLOCK, SHARED, CSI = "local", "image", "memory", "block", "shared", "csi"
EXT4, XFS, BTRFS = "ext4", "xfs", "btrfs"
IMAGE_BYTES_MIN = {EXT4: 16 << 20, XFS: 300 << 20, BTRFS: 256 << 20}
DEFAULT_POOL = "default"
INTERVAL_MS_DEFAULT = 60_000
LEASE_MS_DEFAULT = 10_000
COPIES_MAX = 4
POOL_NAME = r"[A-Za-z0-9][A-Za-z0-9._=-]{0,62}"


class Can(enum.Flag):
    """Capabilities. Without SHARE, the tasks of one host at a time use a volume."""

    FILES = enum.auto()  # else it is a device
    LIMIT = enum.auto()
    GROW = enum.auto()
    SNAPSHOT = enum.auto()  # with restore and clone
    MOVE = enum.auto()
    REPLICATE = enum.auto()
    ATTACH = enum.auto()  # another host reaches the same data
    SHARE = enum.auto()


@dataclass(frozen=True)
class DriverKind:
    """`takes` and `needs` are keys of STORAGE."""

    can: Can
    takes: tuple[str, ...] = ()
    needs: tuple[str, ...] = ()


_SIZED = Can.FILES | Can.LIMIT | Can.GROW
DRIVERS = {
    LOCAL: DriverKind(Can.FILES | Can.MOVE, ("pool", "class", "owner")),
    IMAGE: DriverKind(
        _SIZED | Can.MOVE, ("filesystem", "pool", "class", "copies", "interval", "lease", "owner"), ("size",)
    ),
    MEMORY: DriverKind(_SIZED, ("owner",), ("size",)),
    BLOCK: DriverKind(Can.LIMIT, ("size", "pool", "class")),
    SHARED: DriverKind(Can.FILES | Can.SHARE),
    CSI: DriverKind(
        _SIZED | Can.SNAPSHOT | Can.MOVE | Can.ATTACH, ("filesystem", "lease", "owner"), ("size", "plugin")
    ),
}
_OF_IMAGES = {XFS: Can.REPLICATE, BTRFS: Can.REPLICATE | Can.SNAPSHOT}
_NAME = Text(POOL_NAME, what="a name (letters, digits, _, ., = and -)")

DRIVER = Choice({name: name for name in DRIVERS})
STORAGE = Table(
    Field("size", "size_bytes", Size(1 << 20, 1 << 50), "size limit, such as 10g; it can grow but not shrink"),
    Field(
        "filesystem",
        "file_system",
        Choice({name: name for name in IMAGE_BYTES_MIN}),
        "ext4, xfs or btrfs. Default for images: btrfs with copies, ext4 below 300m, otherwise xfs",
    ),
    Field("pool", "pool", _NAME, "name of the disk pool"),
    Field("class", "classes", Texts(_NAME, count_max=16), "class that the pool must have, such as ssd"),
    Field("copies", "copies", Integer(0, COPIES_MAX), "number of copies on other hosts"),
    Field("interval", "interval_ms", Duration(1000, 86_400_000), "how far copies may lag behind; default 1m"),
    Field(
        "lease",
        "lease_ms",
        Duration(3000, 3_600_000),
        "how long tasks keep the volume without contact to the cluster; default 10s",
    ),
    Field("owner", "owner", Text(r"[0-9]{1,9}:[0-9]{1,9}", '"999:999"', what="UID:GID"), "UID:GID of the top folder"),
    Field("plugin", "plugin", _NAME, "name of the CSI driver"),
)


def driver_of(storage: Storage) -> str:
    return storage.driver or LOCAL


def file_system_of(storage: Storage) -> str:
    if storage.file_system or storage.driver != IMAGE:
        return storage.file_system
    return BTRFS if storage.copies else XFS if storage.size_bytes >= IMAGE_BYTES_MIN[XFS] else EXT4


def capabilities(storage: Storage) -> Can:
    own = DRIVERS[driver_of(storage)].can
    return own | _OF_IMAGES.get(file_system_of(storage), own) if storage.driver == IMAGE else own


def fails_over(storage: Storage) -> bool:
    """Another host can take it over, so its claim is a lease."""
    return bool(storage.copies) or Can.ATTACH in capabilities(storage)


def is_incremental(storage: Storage) -> bool:
    """It is sent to other hosts while in use."""
    return storage.driver == IMAGE and (bool(storage.copies) or file_system_of(storage) == BTRFS)


def kind_words(storage: Storage) -> str:
    """ "image (xfs)" """
    detail = storage.plugin or file_system_of(storage)
    return driver_of(storage) + (f" ({detail})" if detail else "")


def check_together(storage: Storage, at: At) -> None:
    """The rules between the fields of STORAGE."""
    name = driver_of(storage)
    kind = DRIVERS.get(name)
    if kind is None:
        at.refuse(f"the driver must be {one_of(DRIVERS)}")
        return
    for field in STORAGE.fields:
        given = bool(getattr(storage, field.target))
        if given and field.key not in kind.takes + kind.needs:
            able = (other for other, each in DRIVERS.items() if field.key in each.takes + each.needs)
            at[field.key].refuse(f"does not apply to the driver {name}; use the driver {one_of(able)}")
        elif not given and field.key in kind.needs:
            at[field.key].refuse(f"is missing: the driver {name} needs it")
    if storage.parameters and name != CSI:
        at.refuse(f"has parameters, which only the driver {CSI} takes")
    if name != IMAGE:
        return
    file_system = file_system_of(storage)
    if 0 < storage.size_bytes < (least := IMAGE_BYTES_MIN.get(file_system, 0)):
        at["size"].refuse(f"must be at least {bytes_text(least)} for {file_system}")
    if storage.copies and Can.REPLICATE not in capabilities(storage):
        at["copies"].refuse(f"need the file system {one_of(_OF_IMAGES)}")
    for key, value in (("interval", storage.interval_ms), ("lease", storage.lease_ms)):
        if value and not storage.copies:
            at[key].refuse("has no effect without copies")
