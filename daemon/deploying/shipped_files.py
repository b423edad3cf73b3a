"""Files of a project that a deploy needs in the cluster. Pure."""

from __future__ import annotations

from daemon.errors import Kind, Refused
from daemon.state.images import app_scopes, image_of_digest
from proto import control_pb2 as control
from raft.store import Store
from spec.app import DEFAULT_TENANT


def check_held(store: Store, app: control.AppSpec) -> None:
    """The cluster has all files that the app mounts. Raises Refused."""
    scopes = app_scopes(store, app.tenant or DEFAULT_TENANT, app.name)
    for name in sorted(app.services):
        for mount in app.services[name].container.mounts:
            if mount.shipped.digest and image_of_digest(store, scopes, mount.shipped.digest) is None:
                source = mount.shipped.source
                raise Refused(f"service {name}: the cluster does not have {source}: deploy again", Kind.NOT_FOUND)
