"""Explains why a write to a volume ran out of space."""

from __future__ import annotations

from proto.objects_pb2 import Volume
from spec.formatting import bytes_text
from spec.volumes.storage import DEFAULT_POOL, DriverCapability, capabilities, full_name


def what_is_full(volume: Volume) -> str:
    """Returns a message that says what is full and how to fix it.

    A volume without a size limit is full when its pool is, the folder on the host's disk that holds volumes.
    """
    if DriverCapability.GROW in capabilities(volume.storage):
        size = bytes_text(volume.size_bytes or volume.storage.size_bytes)
        return f"the volume is full at {size}; enlarge it with `fairway volume grow {full_name(volume)} SIZE`"
    return f"the disk of pool {volume.pool or DEFAULT_POOL} on the volume's host is full; free some space there"
