"""Splits image names into registry, repository and reference. Does no I/O."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from runtime.images.names import DEFAULT_REGISTRY, DEFAULT_TAG, normalise_reference
from spec.registries import DOCKER_HUB_HOST


@dataclass(frozen=True)
class Endpoint:
    """Describes how to reach a registry. If `user` is "<token>", the password is an OAuth 2 refresh token."""

    name: str  # host[:port], as in image names
    plain_http: bool = False
    authority_pem: str = ""  # CA certificates to trust in addition to the system's
    user: str = ""
    password: str = field(default="", repr=False)
    credential_helper: str = ""  # a program that supplies the user and password

    @property
    def base_url(self) -> str:
        host = DOCKER_HUB_HOST if self.name == DEFAULT_REGISTRY else self.name
        return f"{'http' if self.plain_http else 'https'}://{host}"


EndpointOf = Callable[[str], Endpoint]  # the cluster's settings for the registry of this name
MayConnect = Callable[[str, int, str], bool]  # takes a host name, a port and an address that the name resolves to


@dataclass(frozen=True)
class Source:
    """Identifies a repository in a registry."""

    endpoint: Endpoint
    repository: str

    @property
    def description(self) -> str:
        return f"{self.endpoint.name}/{self.repository}"


@dataclass(frozen=True)
class ImageName:
    """Holds the parts of an image name, such as docker.io, library/redis and a tag or digest."""

    registry: str
    repository: str
    reference: str

    @property
    def by_digest(self) -> bool:
        return self.reference.startswith("sha256:")


def parse_name(text: str) -> ImageName:
    """Parses any image name that Docker accepts. Raises InvalidRequest."""
    name = normalise_reference(text)
    rest, _, digest = name.partition("@")
    registry, _, path = rest.partition("/")
    repository, _, tag = path.partition(":")
    return ImageName(registry, repository, digest or tag or DEFAULT_TAG)
