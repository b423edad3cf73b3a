"""Checks that the cluster has the project files that a deploy mounts. Pure.

Project files come from the folder of an app's Compose file, and are stored like images. A mount's `shipped` field
refers to them.
"""

from __future__ import annotations

from daemon.node.errors import Kind, Refused
from daemon.state.images import app_scopes, image_of_digest, project_file_digests
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from raft.store import Store
from raft.view import caller_view
from spec.app import DEFAULT_TENANT


def check_project_files_stored(store: Store, app: control.AppSpec) -> None:
    """Checks that the caller can access each mounted project file, or the app already mounts it. Raises Refused."""
    tenant = app.tenant or DEFAULT_TENANT
    scopes = app_scopes(store, tenant, app.name)
    services = store.table(objects.Service).by("app", (tenant, app.name))
    mounted_digests = {digest for service in services for digest in project_file_digests(service.spec.container)}
    for name in sorted(app.services):
        for mount in app.services[name].container.mounts:
            digest = mount.shipped.digest
            if (
                digest
                and image_of_digest(store if digest in mounted_digests else caller_view(store), scopes, digest) is None
            ):
                source = mount.shipped.source
                raise Refused(f"service {name}: the cluster does not have {source}: deploy again", Kind.NOT_FOUND)
