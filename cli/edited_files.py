"""Finds the project files in the current folder that differ from those of a deployed service.

A deploy uploads ("ships") the local files that a service mounts, and the service records their digests.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from functools import cached_property

from cli.compose import model, project
from cli.compose.problems import ComposeRefused
from cli.compose_files import files_here
from cli.shipping.mounts import LocalMount
from cli.shipping.packing import CannotPack, pack
from proto.objects_pb2 import Mount, Service


class EditedFiles:
    """Compares deployed files with the local project, which is loaded on first use."""

    def of(self, service: Service) -> Iterator[str]:
        """Yields the changed paths as written in the Compose file, or nothing if the app's project is not here."""
        shipped_mounts = (  # a `no_copy` volume may be initialised with uploaded files
            mount for mount in service.spec.container.mounts if mount.kind == Mount.KIND_SHIPPED or mount.no_copy
        )
        deployed_digests = {
            mount.shipped.source: mount.shipped.digest for mount in shipped_mounts if mount.shipped.size_bytes
        }
        if not deployed_digests or (local_project := self._project) is None or local_project.spec.name != service.app:
            return
        with suppress(CannotPack, OSError):
            for mount in local_project.mounts:
                if mount.service == service.meta.name and mount.written in deployed_digests:
                    with closing(pack(mount.path, mount.written)) as archive:
                        if archive.digest != deployed_digests[mount.written] and not _lacks_mount_point(
                            mount, local_project.mounts
                        ):
                            yield mount.written

    @cached_property
    def _project(self) -> project.Project | None:
        paths, choices = files_here()
        with suppress(model.NoComposeFile, ComposeRefused, OSError):
            return project.load(paths, os.environ, choices)
        return None


def _lacks_mount_point(outer: LocalMount, mounts: Iterable[LocalMount]) -> bool:
    """Returns whether a nested mount point is missing. A deploy adds it, so the digests differ without any edit."""
    return any(outer.path in mount.path.parents and not mount.path.exists() for mount in mounts)
