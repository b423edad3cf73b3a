"""Lists what a thief could read or create with a voter's state from before a key rotation, and the remedies. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from daemon.node.identity.authority import cluster_of
from daemon.operations.rotation.resealing import SEALED_KINDS
from proto import objects_pb2 as objects
from proto.accounts_pb2 import Account
from proto.rotation_pb2 import Exposed
from proto.route_ca_pb2 import RouteAuthority
from raft.schema import Owner, kind_of_message
from raft.store import Store
from spec.app import DEFAULT_TENANT

NAMES_MAX = 1_000  # names listed per kind

# For each store table whose objects have encrypted fields: what those fields hold, and the remedy.
SEALED = {
    "task_files": ("secrets", "change each value where it is used, then `fairway secret rotate NAME FILE`"),
    "registries": ("registry logins", "change the password at the registry, then `fairway registry login`"),
    "webhooks": (
        "webhook URLs and secrets",
        "get a new URL, secret, key or mail password, then remove the webhook and create it again",
    ),
    "issuers": (
        "ACME account keys, EAB keys and credentials of DNS hooks",
        "deactivate the account at its server and get new credentials, then remove the issuer and create it again",
    ),
    "addresses": (
        "credentials of address hooks",
        "get a new key or token from the provider, then remove the address and create it again",
    ),
    "certificates": (
        "TLS keys of routes",
        "a new cluster key brings new certificates; revoke the old ones at their issuer",
    ),
    "maintenances": ("maintenance scripts", "change any credentials in them"),
    "schedules": ("scripts of schedules", "change any credentials in them, then set the schedule again"),
    "oidc_providers": (
        "OIDC client secrets and session keys",
        "run `fairway auth provider update NAME --new-link`, with a new client secret",
    ),
    "backup_targets": (
        "passwords and keys of backup targets",
        "make a new repository with new credentials, then `fairway backup target create NAME --replace`",
    ),
    "regions": ("credentials for other regions", "run `fairway region rm` on both sides, and pair them again"),
    "route_authorities": (
        "CA of routes",
        "`fairway route rotate-ca`, then give clients the new certificate",
    ),
}


def exposed_objects(store: Store, before_unix_ms: int, now_unix_ms: int) -> list[Exposed]:
    """Lists the exposed objects.

    Objects newer than `before_unix_ms` count only if they grant access, since the thief may have created them.
    """
    exposed = []
    for kind, remedy, stored_objects in _groups(store, before_unix_ms, now_unix_ms):
        if names := sorted(set(map(_name, stored_objects))):
            exposed.append(Exposed(kind=kind, count=len(names), names=names[:NAMES_MAX], remedy=remedy))
    return exposed


def _groups(store: Store, before_unix_ms: int, now_unix_ms: int) -> Iterator[tuple[str, str, list[Any]]]:
    def predates_rotation(stored: Any) -> bool:
        return bool(stored.meta.created_unix_ms <= before_unix_ms)

    files = sorted(store.table(objects.TaskFile), key=lambda file: file.version)
    newest_files = list({(file.meta.tenant, file.kind, file.meta.name): file for file in files}.values())
    rotated_types = (objects.Cluster, RouteAuthority) if cluster_of(store).rotation.stolen else (objects.Cluster,)
    for kind in SEALED_KINDS:
        if kind.message not in rotated_types:
            table: list[Any] = newest_files if kind.message is objects.TaskFile else list(store.table(kind.message))
            sealed_objects = [
                stored
                for stored in table
                if predates_rotation(stored) and any(getattr(stored, name) for name in kind.secret)
            ]
            yield *SEALED.get(kind.table, (kind.table, "set their secrets again")), sealed_objects
    remedy = "change any credentials in them"
    yield (
        "configs",
        f"they are not encrypted; {remedy}",
        [file for file in newest_files if predates_rotation(file) and file.kind != objects.FILE_KIND_SECRET],
    )
    services = [service for service in store.table(objects.Service) if predates_rotation(service)]
    yield "environments of services", remedy, [service for service in services if service.spec.container.environment]
    yield (
        "join tokens",
        "only hashes are stored, but the thief could have created one; `fairway host token revoke` them",
        [
            token
            for token in store.table(objects.JoinToken)
            if not token.revoked and token.expires_unix_ms > now_unix_ms
        ],
    )
    yield (
        "accounts",
        "`fairway auth revoke` those that you do not know, and those whose context or token was on the stolen host",
        [
            account
            for account in store.table(Account)
            if not account.revoked_unix_ms and not 0 < account.expires_unix_ms <= now_unix_ms
        ],
    )


def _name(stored: Any) -> str:
    tenant = stored.meta.tenant if kind_of_message(type(stored)).owner is Owner.TENANT else ""
    app = stored.app if isinstance(stored, objects.Service) else ""
    return "/".join(filter(None, ("" if tenant == DEFAULT_TENANT else tenant, app, stored.meta.name)))
