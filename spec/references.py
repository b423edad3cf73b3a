"""Parses image references the way Docker does."""

from __future__ import annotations

import functools
import re

DEFAULT_REGISTRY = "docker.io"
DEFAULT_TAG = "latest"
NAME_LENGTH_MAX = 255
NAMES_KEPT_MAX = 1024

_PATH_PART = r"[a-z0-9]+(?:(?:\.|_|__|-+)[a-z0-9]+)*"
_PATH = re.compile(rf"{_PATH_PART}(?:/{_PATH_PART})*")
_REGISTRY = re.compile(r"(?:[A-Za-z0-9](?:[A-Za-z0-9.-]*[A-Za-z0-9])?|\[[0-9a-fA-F:.]+\])(?::[0-9]{1,5})?")
_TAG = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,127}")
_DIGEST = re.compile(r"sha256:[0-9a-f]{64}")


@functools.lru_cache(NAMES_KEPT_MAX)  # the leader parses each service's image name several times
def normalise_reference(text: str) -> str:
    """Expands redis to docker.io/library/redis:latest. Raises ValueError if the reference is invalid.

    A digest is kept: redis@sha256:... becomes docker.io/library/redis@sha256:...
    """
    rest, at, digest = text.partition("@")
    if at and not _DIGEST.fullmatch(digest):
        raise ValueError(f"{text!r} is not the name of an image: the digest must be sha256: and 64 hexadecimal digits")
    head, slash, tail = rest.partition("/")
    if slash and ("." in head or ":" in head or head == "localhost" or head.startswith("[")):
        registry = head
        path_and_tag = tail
    else:
        registry = DEFAULT_REGISTRY
        path_and_tag = rest
    if registry == "index.docker.io":
        registry = DEFAULT_REGISTRY
    path, colon, tag = path_and_tag.partition(":")
    if registry == DEFAULT_REGISTRY and path and "/" not in path:
        path = f"library/{path}"
    if not _REGISTRY.fullmatch(registry):
        raise ValueError(f"{text!r} is not the name of an image: {registry!r} is not a registry")
    if not _PATH.fullmatch(path):
        raise ValueError(f"{text!r} is not the name of an image: use lower-case letters, digits and . _ - between /")
    if colon and not _TAG.fullmatch(tag):
        raise ValueError(f"{text!r} is not the name of an image: {tag!r} is not a tag")
    name = f"{registry}/{path}"
    if len(name) > NAME_LENGTH_MAX:
        raise ValueError(f"{text!r} is not the name of an image: it has more than {NAME_LENGTH_MAX} characters")
    if at:
        return f"{name}@{digest}"
    return f"{name}:{tag or DEFAULT_TAG}"


def reference_problem(text: str) -> str:
    """Returns why the image reference is invalid, or ""."""
    try:
        normalise_reference(text)
    except ValueError as error:
        return str(error)
    return ""


def with_digest(name: str, digest: str) -> str:
    """Replaces the tag or digest of a normalised reference, giving docker.io/library/redis@sha256:..."""
    repository, slash, last = name.partition("@")[0].rpartition("/")
    return f"{repository}{slash}{last.partition(':')[0]}@{digest}"
