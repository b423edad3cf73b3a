"""Checks that loaded and built images are present and identical across regions.

The home region is the one that the command is connected to. A loaded image came from `fairway image load` rather than
from a registry.
"""

from __future__ import annotations

from collections.abc import Sequence

from cli.building.images import inspect_image
from cli.image_names import full_names
from cli.printing import output
from cli.regions import named_failures
from connection.cluster import Cluster
from connection.failure import CommandFailed
from proto import control_pb2


def _images_of(app: control_pb2.AppSpec) -> list[str]:
    containers = [spec.container for spec in app.services.values()]
    init_images = {init.image for container in containers for init in container.init_tasks}
    return sorted(({container.image for container in containers} | init_images) - {""})


def require_loaded(
    home: Cluster, remote: Cluster, region: str, app: control_pb2.AppSpec, plan: control_pb2.PlanAppReply
) -> None:
    """Raises CommandFailed if an image that was loaded into the home region is missing from the other region.

    Pulling it instead is unsafe: a registry's image of the same name may belong to somebody else.
    """
    built_names = {name for image in plan.images_to_build for name in full_names(image)}
    if remote is home:
        return
    for image in _images_of(app):
        if not built_names.isdisjoint(full_names(image)):
            continue
        home_image = inspect_image(home, image, app.name)
        if (
            home_image is not None
            and not home_image.image.pulled_unix_ms
            and inspect_image(remote, image, app.name) is None
        ):
            remedy = f"run `fairway image load FILE --regions {region}`, or add `--pull missing` to use a registry's"
            raise CommandFailed(f"deploy {app.name}", f"image {image} was loaded here, but not there; {remedy}")


def warn_of_differences(apps: Sequence[tuple[str, Cluster, control_pb2.AppSpec]]) -> None:
    """Warns if regions have different images under the same name and architecture."""
    digests_by_image: dict[tuple[str, str], dict[str, str]] = {}
    if len(apps) > 1:
        for region, cluster, app in apps:
            for image in _images_of(app):
                with named_failures(region):
                    reply = inspect_image(cluster, image, app.name)
                if reply is not None:
                    digests_by_image.setdefault((image, reply.image.architecture), {})[region] = (
                        reply.image.config_digest
                    )
    for (image, _), digests in digests_by_image.items():
        if len(set(digests.values())) > 1:
            places = ", ".join(f"{region} has {digest[:19]}" for region, digest in digests.items())
            output.warn(f"image {image} differs: {places}; use --build, --pull always or `image load --regions`")
