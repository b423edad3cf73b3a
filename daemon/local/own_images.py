"""The images in this host's own containerd: what `image ls` shows where no leader can be asked."""

from __future__ import annotations

from daemon.runtime_failures import refused
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.formats.shipped_files import is_project_files
from runtime.errors import RuntimeFailure
from runtime.runtime import Runtime


async def own_images(runtime: Runtime, node_id: str, *, with_project_files: bool) -> control.ListImagesReply:
    """Raises Refused where containerd does not answer."""
    try:
        held = await runtime.images.list()
    except RuntimeFailure as error:
        raise refused(error) from error
    reply = control.ListImagesReply(node_count=1)
    for image in sorted(held, key=lambda image: image.name):
        if with_project_files or not is_project_files(image.name):
            reply.images.append(
                objects.Image(
                    meta=objects.Meta(name=image.name),
                    manifest_digest=image.manifest_digest,
                    config_digest=image.config_digest,
                    architecture=image.architecture,
                    operating_system=image.operating_system,
                    size_bytes=image.size_bytes,
                    node_ids=[node_id],
                )
            )
    return reply
