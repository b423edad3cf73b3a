"""Defines immutable types for Container Device Interface specifications.

Source: https://github.com/cncf-tags/container-device-interface, SPEC.md, versions 0.3.0 to 1.1.0.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from runtime.errors import RuntimeFailure

SPEC_DEVICES_MAX = 512  # per file and per host
ENTRIES_MAX = 512  # per list of edits


class CdiFault(RuntimeFailure):
    """Raised for an unusable specification."""


@dataclass(frozen=True)
class CdiNode:
    """Describes a device file to create.

    A missing kind or number comes from the host's file, and a missing owner from the container's process.
    """

    path: str  # in the container
    host_path: str
    kind: str | None = None  # "c" (character), "b" (block) or "p" (FIFO)
    major: int | None = None
    minor: int | None = None
    mode: int | None = None
    permissions: str = "rwm"  # if empty, the cgroup allows no access
    uid: int | None = None
    gid: int | None = None

    @property
    def complete(self) -> bool:
        """Returns whether the node can be created without looking at the host's file."""
        return self.kind is not None and (self.kind == "p" or (self.major is not None and self.minor is not None))


@dataclass(frozen=True)
class CdiMount:
    host_path: str
    container_path: str
    kind: str = ""
    options: tuple[str, ...] = ()


@dataclass(frozen=True)
class CdiHook:
    """Describes a host program that runs as root at the OCI hook `name`, such as "createContainer"."""

    name: str
    path: str
    arguments: tuple[str, ...] = ()
    environment: tuple[str, ...] = ()
    timeout_s: int | None = None


@dataclass(frozen=True)
class CdiEdits:
    environment: tuple[str, ...] = ()  # "NAME=value"
    nodes: tuple[CdiNode, ...] = ()
    mounts: tuple[CdiMount, ...] = ()
    hooks: tuple[CdiHook, ...] = ()
    groups: tuple[int, ...] = ()

    @property
    def empty(self) -> bool:
        return not (self.environment or self.nodes or self.mounts or self.hooks or self.groups)


@dataclass(frozen=True)
class CdiDevice:
    kind: str  # "vendor.com/class"
    name: str
    edits: CdiEdits
    annotations: Mapping[str, str] = field(default_factory=dict)  # merged over those of the specification

    @property
    def full_name(self) -> str:
        """Returns "vendor.com/class=name"."""
        return f"{self.kind}={self.name}"


@dataclass(frozen=True)
class CdiSpec:
    """Represents one file. `edits` apply once to a container that has any of its devices."""

    path: Path
    version: str
    kind: str
    devices: tuple[CdiDevice, ...]
    edits: CdiEdits
