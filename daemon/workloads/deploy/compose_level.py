"""Which specs say what hosts and leaders of an older feature level would ignore. Pure.

Fields that came with level 3 have numbers of their own in each message, so no list of them has to be kept.
"""

from __future__ import annotations

from google.protobuf.message import Message

from proto import objects_pb2 as objects
from proto.rules.container_rules import STORAGE_LEVEL_FILE_SYSTEMS

# First and last number of the fields that came with the level.
_FIELDS: dict[str, tuple[int, int]] = {
    "ServiceSpec": (70, 79),
    "ContainerSpec": (90, 99),
    "Mount": (30, 44),
    "Dependency": (10, 14),
    "PortSpec": (20, 24),
}


def says_compose(spec: objects.ServiceSpec) -> bool:
    """Whether it takes COMPOSE_LEVEL to carry it out."""
    parts: list[Message] = [spec, spec.container, *spec.container.mounts, *spec.depends_on, *spec.ports]
    return any(_says(part) for part in parts)


def says_storage(spec: objects.ServiceSpec) -> bool:
    """Whether it takes STORAGE_LEVEL to carry it out."""
    return any(mount.file_system in STORAGE_LEVEL_FILE_SYSTEMS for mount in spec.container.mounts)


def has_hostname_template(spec: objects.ServiceSpec) -> bool:
    """Whether it takes DATA_LEVEL to carry it out. Older hosts pass on templates in variables as they always have."""
    return "{{" in spec.container.hostname


def _says(part: Message) -> bool:
    first, last = _FIELDS[part.DESCRIPTOR.name]
    return any(first <= field.number <= last for field, _ in part.ListFields())
