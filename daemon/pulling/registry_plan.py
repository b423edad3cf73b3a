"""Operators' settings of registries, and whom they make a pull ask. Pure: passwords come here sealed already."""

from __future__ import annotations

from collections.abc import Callable

from daemon.errors import Kind, Refused
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from raft.features import DATA_LEVEL
from raft.schema import without_secrets
from raft.store import Store
from raft.transaction import TransactionBuilder
from runtime.registry.address import Endpoint, ImageName, Source
from spec.registries import check_update, parse_mirror, registry_name

REGISTRIES_MAX = 200

OpenPassword = Callable[[objects.Registry], str]


def checked_name(text: str) -> str:
    """host[:port]; raises Refused."""
    try:
        return registry_name(text)
    except ValueError as error:
        raise Refused(str(error)) from error


def find_registry(store: Store, name: str) -> objects.Registry | None:
    return store.table(objects.Registry).unique("name", name)


def updated(known: objects.Registry | None, request: control.UpdateRegistryRequest, sealed: bytes) -> objects.Registry:
    """The registry as it is after the request; `sealed` is the password of its login. Raises Refused."""
    try:
        check_update(request)
    except ValueError as error:
        raise Refused(str(error)) from error
    after = objects.Registry()
    if known is not None:
        after.CopyFrom(known)
    after.meta.name, after.meta.format = checked_name(request.registry), 1
    if request.HasField("insecure"):
        after.insecure = request.insecure
    if request.HasField("ca_pem"):
        after.ca_pem = request.ca_pem
    if request.HasField("mirrors"):
        after.mirrors[:] = ["/".join(filter(None, parse_mirror(mirror))) for mirror in request.mirrors.mirrors]
    if request.logout:
        if not (after.user or after.credential_helper):
            raise Refused(f"there are no credentials for registry {after.meta.name}", Kind.NOT_POSSIBLE)
        after.user, after.sealed_password, after.credential_helper = "", b"", ""
    if request.HasField("credential_helper"):
        after.credential_helper = request.credential_helper
    if request.credential_helper:
        after.user, after.sealed_password = "", b""
    if request.HasField("login"):
        after.user, after.sealed_password, after.credential_helper = request.login.user, sealed, ""
    return after


def plan_update(
    store: Store, request: control.UpdateRegistryRequest, sealed: bytes, new_id: Callable[[], str]
) -> tuple[TransactionBuilder, objects.Registry]:
    """Raises Refused. One that says nothing any more is forgotten."""
    known = find_registry(store, checked_name(request.registry))
    after = updated(known, request, sealed)
    builder = TransactionBuilder()
    says_nothing = not (after.insecure or after.ca_pem or after.mirrors or after.user or after.credential_helper)
    if after.credential_helper:
        builder.needs(DATA_LEVEL)  # an older leader would pull without it
    if known is None and says_nothing:
        return builder, after
    if known is None:
        if len(store.table(objects.Registry)) >= REGISTRIES_MAX:
            raise Refused(f"there are {REGISTRIES_MAX} registries already", Kind.EXHAUSTED)
        after.meta.id = new_id()
        builder.create(after)
    elif says_nothing:
        builder.delete(known)
    elif after != known:
        builder.update(after)
    return builder, without_secrets(after)


def plan_removal(store: Store, text: str) -> tuple[TransactionBuilder, None]:
    """Raises Refused."""
    known = find_registry(store, checked_name(text))
    if known is None:
        raise Refused(f"there are no settings for registry {text}; `fairway registry ls` lists them", Kind.NOT_FOUND)
    return TransactionBuilder().delete(known), None


def endpoint(name: str, registry: objects.Registry | None, open_password: OpenPassword) -> Endpoint:
    """How to speak with a registry. Raises Refused where its password cannot be opened."""
    if registry is None:
        return Endpoint(name)
    password = open_password(registry) if registry.user else ""
    return Endpoint(name, registry.insecure, registry.ca_pem, registry.user, password, registry.credential_helper)


def sources(store: Store, image: ImageName, open_password: OpenPassword) -> list[Source]:
    """Whom to ask for an image: the mirrors of its registry, then that itself. Raises Refused."""
    own = find_registry(store, image.registry)
    found = []
    for mirror in own.mirrors if own is not None else ():
        host, path = parse_mirror(mirror)
        repository = f"{path}/{image.repository}" if path else image.repository
        found.append(Source(endpoint(host, find_registry(store, host), open_password), repository))
    found.append(Source(endpoint(image.registry, own, open_password), image.repository))
    return found
