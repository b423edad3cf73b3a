"""Chooses the image for a service with `build`, so that it never silently runs code from other source files. Pure.

An `ImageBuild` says what an image was built from: its `sources` and `options` are fingerprints of the source files and
of the build options, and `by_deploy` is false if `fairway build` built it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from proto.objects_pb2 import Image, ImageBuild


@dataclass(frozen=True)
class KnownImages:
    """Holds what the cluster has for one image name of an app."""

    named: Image | None  # the image that currently has the name
    running: Image | None  # the image that the app's services currently run under this name
    earlier: Sequence[Image] = ()  # all images that have or had the name
    is_of_preview: bool = False  # `named` was built for another app that is a preview (an app that expires)


@dataclass(frozen=True)
class Choice:
    """Holds the chosen image. If there is none, it must be built, or may be pulled if `KnownImages.named` is None."""

    image: Image | None = None
    warning: str = ""


def choose(
    name: str, images: KnownImages, local_build: ImageBuild, may_build: Callable[[], bool], no_build: bool
) -> Choice:
    """Decides whether an existing image can be used, and which.

    `local_build` describes the local sources. `may_build` returns whether this machine has a builder. `no_build` means
    that the user asked for the cluster's image.
    """
    named_image = images.named
    running_image = images.running
    is_prebuilt = named_image is not None and not named_image.build.by_deploy and not images.is_of_preview
    if named_image is not None and _is_intended(named_image.build, local_build, no_build, is_prebuilt):
        return Choice(named_image, _mismatch_warning(name, named_image.build, local_build))
    if named_image is not None and not local_build.sources:
        if named_image.build.app == local_build.app or _same_image(named_image, running_image):
            return Choice(named_image)
        if running_image is None or is_prebuilt or (no_build and not images.is_of_preview):
            return Choice(
                named_image, f"image {name} was built for app {named_image.build.app}, and its sources are not here"
            )
        hint = f"`--from-release {named_image.build.app}` takes that one"
        return Choice(running_image, f"the app keeps its image {name}, since the newer one is another app's; {hint}")
    for image in filter(None, (running_image, *images.earlier)):
        if local_build.sources and image.build.sources == local_build.sources:
            return Choice(image)
    if named_image is None:
        return Choice()
    if is_prebuilt and not _same_image(named_image, running_image):
        mismatch = f"image {name} was built by `fairway build` from other files than those here"
        if may_build():
            return Choice(None, f"{mismatch}, so it is built again; `fairway deploy --no-build` takes it as it is")
        # Without commits to compare, use the image: a CI job that only deploys may lack files that the build had.
        if not (named_image.build.commit and local_build.commit):
            return Choice(named_image, mismatch)
    if running_image is None:
        return Choice()
    change_text = "have changed since it was built" if running_image.build.sources else "may have changed"
    return Choice(
        running_image,
        f"the app keeps its image {name}, whose sources {change_text}; `fairway deploy --build` builds it",
    )


def is_from_other_sources(build: ImageBuild, local_build: ImageBuild) -> bool:
    """Returns whether the image is known to have been built from sources other than the local ones."""
    comparable_pairs = [
        pair for pair in ((build.sources, local_build.sources), (build.commit, local_build.commit)) if all(pair)
    ]
    return bool(comparable_pairs) and all(built != local for built, local in comparable_pairs)


def _mismatch_warning(name: str, build: ImageBuild, local_build: ImageBuild) -> str:
    if build.options and local_build.options not in ("", build.options):
        return f"image {name} was built with other `args` or another `target` than these files have"
    if is_from_other_sources(build, local_build):
        return f"image {name} was built for app {build.app}, from other sources than those here"
    return ""


def _is_intended(build: ImageBuild, local_build: ImageBuild, no_build: bool, is_prebuilt: bool) -> bool:
    """Returns whether the image that has the name is the one the user intends.

    An image without `build.app` was loaded, pulled or tagged, so the user chose its name deliberately. `is_prebuilt`
    means that `fairway build` built it for a later deploy.
    """
    if not build.app or (local_build.sources and build.sources == local_build.sources):
        return True
    return is_prebuilt and (
        no_build or not build.sources or (bool(local_build.commit) and build.commit == local_build.commit)
    )


def _same_image(image: Image, other: Image | None) -> bool:
    return other is not None and image.manifest_digest == other.manifest_digest
