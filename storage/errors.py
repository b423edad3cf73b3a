"""What can go wrong with volumes and mounts; `str()` is a sentence for a person."""

from __future__ import annotations

from pathlib import Path


class StorageFailure(Exception):
    """Base of all."""


class InvalidMount(StorageFailure):
    """A mount that contradicts another one, or names no proper path."""


class NotAllowed(StorageFailure):
    """A bind mount that this host's configuration does not allow."""


class NotFound(StorageFailure):
    """The volume or path that was named does not exist on this host."""


class NoSpace(StorageFailure):
    """The disk that holds the volumes is full."""


class VolumeFull(NoSpace):
    """The files of an image or a project do not fit into the volume whose data are at `path`."""

    def __init__(self, path: Path) -> None:
        super().__init__(f"the disk below {path.parent} is full")
        self.path = path


class NoTracker(StorageFailure):
    """An image whose changed blocks should be tracked has no running tracker."""


class InUse(StorageFailure):
    """An image that a loop device or a program still has."""
