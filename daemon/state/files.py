"""Formats secrets and configs for messages. Pure."""

from __future__ import annotations

from proto import objects_pb2 as objects

FILE_KIND_NAMES: dict[int, str] = {objects.FILE_KIND_SECRET: "secret", objects.FILE_KIND_CONFIG: "config"}


def format_file_kind(kind: int) -> str:
    """Returns "secret" or "config", or "file" for an unknown kind."""
    return FILE_KIND_NAMES.get(kind, "file")


def format_file_mount(mount: objects.FileMount) -> str:
    """Formats a mount as "secret db-password (version 2)"."""
    return f"{format_file_kind(mount.kind)} {mount.name} (version {mount.version})"
