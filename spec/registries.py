"""Validates registry names and settings (`fairway registry`) for the client and the daemon."""

from __future__ import annotations

import re

from proto.registries_pb2 import Registry, UpdateRegistryRequest
from spec.references import DEFAULT_REGISTRY

MIRRORS_MAX = 8
CA_CHARACTERS_MAX = 256 << 10
USER_CHARACTERS_MAX = 256
PASSWORD_BYTES_MAX = 16 << 10
HELPER_CHARACTERS_MAX = 1024
# Docker Hub is the only registry whose API host differs from its name.
DOCKER_HUB_HOST = "registry-1.docker.io"
LOCAL_REGISTRY = "local"  # in a tenant's list of registries, stands for loaded and built images
_HOST = r"(?:[A-Za-z0-9](?:[A-Za-z0-9.-]*[A-Za-z0-9])?|\[[0-9a-fA-F:.]+\])(?::[0-9]{1,5})?"
_REGISTRY = re.compile(_HOST)
_MIRROR = re.compile(rf"({_HOST})(/[a-z0-9._-]+)*/?")


def registry_name(text: str) -> str:
    """Returns the HOST[:PORT] of a registry, which may be given as a URL. Raises ValueError."""
    name = text.strip().removeprefix("https://").removeprefix("http://").rstrip("/")
    if name in ("index.docker.io/v1", "index.docker.io", DOCKER_HUB_HOST):
        return DEFAULT_REGISTRY
    if not _REGISTRY.fullmatch(name):
        raise ValueError(f"{text!r} is no name of a registry: write HOST or HOST:PORT")
    return name


def parse_mirror(text: str) -> tuple[str, str]:
    """Splits a mirror's HOST[:PORT][/PATH] into its registry and repository prefix. Raises ValueError."""
    location = text.strip().removeprefix("https://").removeprefix("http://")
    match = _MIRROR.fullmatch(location)
    if match is None:
        raise ValueError(f"{text!r} is no mirror: write HOST[:PORT][/PATH]")
    host = match[1]
    return host, location[len(host) :].strip("/")


def admin_settings(registry: Registry) -> tuple[object, ...]:
    """Returns the settings other than the login.

    They decide where the leader connects, whom it trusts and what it runs as root.
    """
    mirrors = tuple(registry.mirrors)
    return registry.insecure, registry.ca_pem, mirrors, registry.credential_helper, registry.allow_internal


def check_update(request: UpdateRegistryRequest) -> None:
    """Runs the checks of a registry update that need no cluster state. Raises ValueError."""
    name = registry_name(request.registry)
    login = request.login
    if len(request.ca_pem) > CA_CHARACTERS_MAX or (request.ca_pem and "BEGIN CERTIFICATE" not in request.ca_pem):
        raise ValueError(f"the CA for registry {name} is not a PEM certificate")
    if len(request.mirrors.mirrors) > MIRRORS_MAX:
        raise ValueError(f"registry {name}: at most {MIRRORS_MAX} mirrors are possible")
    for mirror in request.mirrors.mirrors:
        parse_mirror(mirror)
    helper = request.credential_helper
    if helper and not (helper.startswith("/") and helper.isprintable() and len(helper) <= HELPER_CHARACTERS_MAX):
        raise ValueError(
            "a credential helper is the absolute path of a program on the voters, "
            "such as /usr/bin/docker-credential-ecr-login"
        )
    if not request.HasField("login"):
        return
    if helper:
        raise ValueError(f"registry {name} can have a login or a credential helper, not both")
    if not login.user or ":" in login.user or len(login.user) > USER_CHARACTERS_MAX or not login.user.isprintable():
        raise ValueError("a user's name is needed, without ':' (RFC 7617)")
    if not login.password or len(login.password) > PASSWORD_BYTES_MAX:
        raise ValueError(f"a password is needed, of at most {PASSWORD_BYTES_MAX} bytes")
