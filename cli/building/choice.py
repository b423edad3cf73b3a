"""Chooses the image for a service with `build`, so that it never silently runs code from other sources. Pure."""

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
    is_of_preview: bool = False  # `named` was built for another app, which is a preview


@dataclass(frozen=True)
class Choice:
    """Holds the chosen image. If there is none, it must be built, or may be pulled if `KnownImages.named` is None."""

    image: Image | None = None
    warning: str = ""


def choose(name: str, known: KnownImages, here: ImageBuild, may_build: Callable[[], bool], no_build: bool) -> Choice:
    """Decides whether an existing image can be used, and which.

    `here` describes the local sources. `may_build` returns whether this machine has a builder. `no_build` means that
    the user asked for the cluster's image.
    """
    named = known.named
    running = known.running
    is_prebuilt = named is not None and not named.build.by_deploy and not known.is_of_preview
    if named is not None and _is_asked_for(named.build, here, no_build, is_prebuilt):
        return Choice(named, _difference(name, named.build, here))
    if named is not None and not here.sources:
        if named.build.app == here.app or _same_image(named, running):
            return Choice(named)
        if running is None or is_prebuilt or (no_build and not known.is_of_preview):
            return Choice(named, f"image {name} was built for app {named.build.app}, and its sources are not here")
        hint = f"`--from-release {named.build.app}` takes that one"
        return Choice(running, f"the app keeps its image {name}, since the newer one is another app's; {hint}")
    for image in filter(None, (running, *known.earlier)):
        if here.sources and image.build.sources == here.sources:
            return Choice(image)
    if named is None:
        return Choice()
    if is_prebuilt and not _same_image(named, running):
        mismatch = f"image {name} was built by `fairway build` from other files than those here"
        if may_build():
            return Choice(None, f"{mismatch}, so it is built again; `fairway deploy --no-build` takes it as it is")
        if not (named.build.commit and here.commit):  # a job that only deploys may lack files that the build had
            return Choice(named, mismatch)
    if running is None:
        return Choice()
    what = "have changed since it was built" if running.build.sources else "may have changed"
    return Choice(running, f"the app keeps its image {name}, whose sources {what}; `fairway deploy --build` builds it")


def is_from_other_sources(build: ImageBuild, here: ImageBuild) -> bool:
    """Returns whether the image is known to have been built from sources other than the local ones."""
    known = [pair for pair in ((build.sources, here.sources), (build.commit, here.commit)) if all(pair)]
    return bool(known) and all(built != local for built, local in known)


def _difference(name: str, build: ImageBuild, here: ImageBuild) -> str:
    if build.options and here.options not in ("", build.options):
        return f"image {name} was built with other `args` or another `target` than these files have"
    if is_from_other_sources(build, here):
        return f"image {name} was built for app {build.app}, from other sources than those here"
    return ""


def _is_asked_for(build: ImageBuild, here: ImageBuild, no_build: bool, is_on_offer: bool) -> bool:
    """Returns whether the image that has the name is the one the user intends.

    An image that was loaded, pulled or tagged was named deliberately. `is_on_offer` means that `fairway build` built it
    for a later deploy.
    """
    if not build.app or (here.sources and build.sources == here.sources):
        return True
    return is_on_offer and (no_build or not build.sources or (bool(here.commit) and build.commit == here.commit))


def _same_image(one: Image, other: Image | None) -> bool:
    return other is not None and one.manifest_digest == other.manifest_digest
