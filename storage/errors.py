"""Defines the errors of volumes and mounts. Their messages are meant for users."""

from __future__ import annotations

from pathlib import Path


class StorageFailure(Exception):
    """Serves as the base class of all storage errors."""


class InvalidMount(StorageFailure):
    """Reports a mount that conflicts with another or has an invalid path."""


class NotAllowed(StorageFailure):
    """Reports a bind mount that this host's configuration does not allow."""


class NotFound(StorageFailure):
    """Reports that a volume or path does not exist on this host."""


class NoSpace(StorageFailure):
    """Reports that the disk that holds the volumes is full."""


class VolumeFull(NoSpace):
    """Reports that the files of an image or a project do not fit into the volume whose data are at `path`."""

    def __init__(self, path: Path) -> None:
        super().__init__(f"the disk below {path.parent} is full")
        self.path = path


class NoTracker(StorageFailure):
    """Reports that an image whose changed blocks should be tracked has no running tracker."""


class InUse(StorageFailure):
    """Reports that a loop device or a program still holds an image."""
