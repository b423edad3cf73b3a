"""Locates the manual on this host, so that messages can refer to a page by its path."""

from __future__ import annotations

import enum
import functools
from pathlib import Path

DOCS = Path(__file__).parent.parent / "docs"  # in the source tree and in an installed package
_DEBIAN = Path("/usr/share/doc/fairway")  # packaging/install.sh links it to DOCS


class Page(enum.Enum):
    """Names a page of the manual, and formats as its path: f"see {Page.UPGRADE}"."""

    ADDRESSES = "reference/addresses"
    CERTIFICATES = "reference/certificates"
    DEVICES = "reference/devices"
    DISK_MOVE = "guides/disks"
    HOSTS = "guides/hosts"
    INGRESS = "reference/ingress"
    MAINTENANCE = "reference/maintenance"
    OPERATIONS = "reference/operations"
    NETWORK_CHECKS = "reference/network-checks"
    REGIONS = "reference/regions"
    RESTORE = "guides/restore"
    ROTATION = "reference/rotation"
    TRASH = "reference/trash"
    TROUBLESHOOTING = "guides/troubleshooting"
    UPGRADE = "reference/upgrade"
    WEB = "reference/web"

    def __str__(self) -> str:
        return str(_folder() / f"{self.value}.md")


@functools.cache
def _folder() -> Path:
    return _DEBIAN if _DEBIAN.exists() and _DEBIAN.samefile(DOCS) else DOCS
