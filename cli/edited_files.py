"""Finds the project files in the current folder that differ from those of a deployed service.

A deploy uploads ("ships") the local files that a service mounts, and the service records their digests.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from copy import deepcopy
from functools import cached_property

from cli.compose import model, project
from cli.compose.problems import ComposeRefused
from cli.compose_files import files_here
from cli.shipping.app_files import AppFiles
from cli.shipping.sending import resolve
from connection.cluster import Cluster
from connection.failure import CommandFailed
from proto.control_pb2 import AppSpec
from proto.objects_pb2 import Service


class EditedFiles:
    """Compares deployed files with those that a deploy of the local project would send. It is read on first use."""

    def __init__(self) -> None:
        self._resolved: AppSpec | None = None

    def of(self, cluster: Cluster, service: Service) -> Iterator[str]:
        """Yields the changed paths as written in the Compose file, or nothing if the app's project is not here."""
        deployed_digests = {
            mount.shipped.source: mount.shipped.digest
            for mount in service.spec.container.mounts
            if mount.shipped.size_bytes
        }
        if not deployed_digests or (local_project := self._project) is None or local_project.spec.name != service.app:
            return
        if self._resolved is None:
            self._resolved = AppSpec()
            app = deepcopy(local_project.spec)
            files = AppFiles(cluster, f"restart {service.app}", service.app, service.meta.tenant)
            with suppress(CommandFailed), resolve(files, local_project.local, app):
                self._resolved = app
        for mount in self._resolved.services[service.meta.name].container.mounts:
            if deployed_digests.pop(mount.shipped.source, mount.shipped.digest) != mount.shipped.digest:
                yield mount.shipped.source

    @cached_property
    def _project(self) -> project.Project | None:
        paths, choices = files_here()
        with suppress(model.NoComposeFile, ComposeRefused, OSError):
            return project.load(paths, os.environ, choices)
        return None
