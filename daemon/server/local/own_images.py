"""Lists the images in this host's containerd, for `image ls` when no leader is reachable."""

from __future__ import annotations

from collections.abc import Iterable

from daemon.node.runtime_failures import as_refusal
from daemon.state.images import scope_of
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.formats.shipped_files import is_project_files
from runtime.errors import RuntimeFailure
from runtime.model import LoadedImage
from runtime.runtime import Runtime


async def own_images(
    runtime: Runtime, cluster_images: Iterable[objects.Image], node_id: str, *, with_project_files: bool
) -> control.ListImagesReply:
    """Returns this host's images. Raises Refused if containerd does not answer.

    `cluster_images` comes from this host's copy of the cluster's state. It supplies the names of tenants' images, which
    containerd has only by digest. `with_project_files` includes the files of Compose projects, which are stored like
    images.
    """
    try:
        local_images = await runtime.images.list()
    except RuntimeFailure as error:
        raise as_refusal(error) from error
    tenant_images: dict[str, list[objects.Image]] = {}
    for cluster_image in cluster_images:
        if cluster_image.meta.tenant:
            tenant_images.setdefault(cluster_image.manifest_digest, []).append(cluster_image)
    rows: dict[tuple[str, str, str], LoadedImage] = {}  # by name, tenant and app
    for image in local_images:
        owners = tenant_images.get(image.manifest_digest, [])
        rows.update(((owner.meta.name, *scope_of(owner)), image) for owner in owners)
        if not owners or "@" not in image.name:
            rows[image.name, "", ""] = image
    reply = control.ListImagesReply(node_count=1)
    for (name, tenant, app), image in sorted(rows.items(), key=lambda row: row[0]):
        if with_project_files or not is_project_files(name):
            reply.images.add(
                meta=objects.Meta(name=name, tenant=tenant),
                app=app,
                manifest_digest=image.manifest_digest,
                config_digest=image.config_digest,
                architecture=image.architecture,
                operating_system=image.operating_system,
                size_bytes=image.size_bytes,
                node_ids=[node_id],
            )
    return reply
