"""Declares the table, indexes and unique keys of each kind of stored object.

A secondary index maps an object to the keys under which `Table.by` finds it: a key is one value or a
tuple, as named below. A unique key is one value or None, which exempts the object from the constraint.
The tables are part of the replicated state machine: every member must derive the same keys from the same
object, so the functions here are pure and change only together with the object's `format`.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Hashable, Mapping
from dataclasses import dataclass, field
from typing import Any, TypeVar

from google.protobuf.message import Message

from proto import objects_pb2 as objects
from proto.accounts_pb2 import Account, Revocation
from proto.alerts_pb2 import Alert, Silence
from proto.audit_pb2 import AuditRecord
from proto.cluster_address_pb2 import ClusterAddress
from proto.data_backups_pb2 import BackupTarget
from proto.faults_pb2 import PlannerFault
from proto.http_pb2 import Certificate, Fault, Issuer
from proto.key_sets_pb2 import KeySet
from proto.maintenance_pb2 import Maintenance, MaintenanceSchedule
from proto.oidc_pb2 import OidcProvider, OidcRule
from proto.packages_pb2 import Signer
from proto.regions_pb2 import Region
from proto.releases_pb2 import Release
from proto.route_ca_pb2 import RouteAuthority
from proto.rules.levels import (
    ACCESS_LEVEL,
    COMPOSE_LEVEL,
    ISOLATION_LEVEL,
    MONITORING_LEVEL,
    RELEASES_LEVEL,
    SITES_LEVEL,
    WORKLOADS_LEVEL,
)
from proto.webhooks_pb2 import Notice, Webhook
from spec.volumes.trash import is_named

Key = Hashable
KeysOf = Callable[[Any], tuple[Key, ...]]
UniqueKeyOf = Callable[[Any], Key | None]


class Owner(enum.Enum):
    """Says who owns a kind of object, and so who sees it. Only admins change objects that have no tenant."""

    TENANT = enum.auto()  # owned by the tenant in `meta.tenant`
    SHARED = enum.auto()  # owned by the cluster and visible to all tenants
    CLUSTER = enum.auto()  # visible with a grant for the whole cluster
    ADMINS = enum.auto()  # visible only to admins


@dataclass(frozen=True)
class Kind:
    """Describes one kind of stored object. Its user-facing name is in spec/stored.py.

    - `indexes`, `unique`: the key functions, by index name.
    - `level`: the feature level (raft/features.py) needed to write it.
    - `secret`: the fields that never leave the voters. They are encrypted, which their names call "sealed".
    - `events`: the changes that produce events.
    - `for_hosts`: if set, the leader sends all objects of this kind to every host, as items with this name.
    - `or_cluster`: whether objects without a tenant belong to the cluster instead.
    """

    message: type[Message]
    table: str
    owner: Owner
    indexes: Mapping[str, KeysOf] = field(default_factory=dict)
    unique: Mapping[str, UniqueKeyOf] = field(default_factory=dict)
    level: int = 1
    secret: tuple[str, ...] = ()
    events: tuple[str, ...] = ()
    for_hosts: str = ""
    or_cluster: bool = False

    def owner_with(self, tenant: str) -> Owner:
        """Returns the owner of an object that names this tenant."""
        return Owner.CLUSTER if self.or_cluster and not tenant else self.owner


def owner_of(stored: Message) -> Owner:
    return kind_of_message(type(stored)).owner_with(meta_of(stored).tenant)


def meta_of(stored: Message) -> objects.Meta:
    """Returns the Meta that every stored object begins with."""
    return stored.meta  # type: ignore[attr-defined, no-any-return]  # cast() would cost a call per object


M = TypeVar("M", bound=Message)


def without_secrets(stored: M) -> M:
    """Returns a copy without the fields that only voters may have."""
    public_copy = type(stored)()
    public_copy.CopyFrom(stored)
    for name in kind_of_message(type(stored)).secret:
        public_copy.ClearField(name)
    return public_copy


def kind_of_message(message: type[Message]) -> Kind:
    """Returns the kind of a message class. Raises TypeError if that class is not stored."""
    kind = _BY_MESSAGE.get(message)
    if kind is None:
        raise TypeError(f"{message.__name__} is not an object of the store (raft/schema.py)")
    return kind


def kind_of_table(table: str) -> Kind | None:
    """Returns the kind that is stored in `table`, or None for an unknown table."""
    return _BY_TABLE.get(table)


def _single_key(value: str) -> tuple[Key, ...]:
    return (value,) if value else ()


def _settled_host_keys(volume: objects.Volume) -> tuple[Key, ...]:
    """Returns a volume's keys in the index "rests_on", which lets the leader skip volumes that need no work.

    A volume that a task has claimed is indexed by its host, if the leader can ignore it while that host is healthy.
    A volume that needs the leader's attention gets the empty key.
    """
    if volume.HasField("search") or volume.HasField("conversion"):  # its data are missing, or being converted
        return ("",)
    if not volume.HasField("claim"):
        return ()
    has_problem = volume.problem or volume.claim.revoked or volume.claim.state != volume.claim.STATE_ACTIVE
    needs_upkeep = volume.storage.copies or volume.copies or volume.kept_until_unix_ms or volume.HasField("move")
    return ("" if has_problem or needs_upkeep else volume.node_id,)


def _name(stored: Any) -> Key | None:
    return stored.meta.name or None


def _app(stored: Any) -> tuple[Key, ...]:
    return ((stored.meta.tenant, stored.app),)


def _name_in_app(stored: Any) -> Key | None:
    return (stored.meta.tenant, stored.app, stored.meta.name)


def _name_in_tenant(stored: Any) -> Key | None:
    return (stored.meta.tenant, stored.meta.name)


CREATED = "created"
UPDATED = "updated"
REMOVED = "removed"
TASK_REVISIONS = "task_revisions"

KINDS: tuple[Kind, ...] = (
    Kind(
        objects.Cluster,
        "clusters",
        Owner.SHARED,
        secret=("ca_private_key_sealed", "next_ca_private_key_sealed", "revocation_key_sealed"),
        for_hosts="cluster",
    ),
    Kind(objects.Tenant, "tenants", Owner.TENANT, unique={"name": _name}),
    Kind(objects.Node, "nodes", Owner.SHARED, unique={"name": _name}),
    Kind(objects.JoinToken, "join_tokens", Owner.ADMINS),
    Kind(objects.App, "apps", Owner.TENANT, unique={"name": _name_in_tenant}, events=(CREATED, REMOVED)),
    Kind(Release, "releases", Owner.TENANT, {"app": _app}, {"name": _name_in_app}, RELEASES_LEVEL),
    Kind(
        objects.Service,
        "services",
        Owner.TENANT,
        indexes={"app": _app},  # key: (tenant, app)
        unique={"name": _name_in_app},  # key: (tenant, app, name)
    ),
    Kind(
        objects.Task,
        "tasks",
        Owner.TENANT,
        indexes={
            "node": lambda task: _single_key(task.node_id),
            "service": lambda task: _single_key(task.service_id),
            "app": _app,  # key: (tenant, app)
            "address": lambda task: _single_key(task.address),
            "revision": lambda task: _single_key(task.revision_id),
        },
    ),
    Kind(objects.TaskRevision, TASK_REVISIONS, Owner.TENANT, level=ISOLATION_LEVEL),
    Kind(
        objects.Network,
        "networks",
        Owner.TENANT,
        indexes={"app": _app},
        unique={"name": _name_in_app},
        events=(CREATED, REMOVED),
        for_hosts="network",
    ),
    Kind(
        objects.Policy,
        "policies",
        Owner.TENANT,
        unique={"name": _name_in_tenant},  # key: (tenant, name)
        events=(CREATED, UPDATED, REMOVED),
        for_hosts="policy",
    ),
    Kind(
        objects.Volume,
        "volumes",
        Owner.TENANT,
        indexes={
            # These two leave out anonymous volumes and those in the trash, which do not block removing an app or host.
            "app": lambda volume: _app(volume) if is_named(volume) else (),
            "node": lambda volume: _single_key(volume.node_id) if is_named(volume) else (),
            "rests_on": _settled_host_keys,
            "removing": lambda volume: (volume.removing,),
        },
        unique={"name": _name_in_app},
        events=(CREATED, REMOVED),
    ),
    Kind(
        objects.TaskFile,
        "task_files",
        Owner.TENANT,
        indexes={"name": lambda file: () if file.in_trash else ((file.meta.tenant, file.kind, file.meta.name),)},
        unique={
            "version": lambda file: (
                None if file.in_trash else (file.meta.tenant, file.kind, file.meta.name, file.version)
            )
        },
        level=WORKLOADS_LEVEL,
        secret=("sealed",),
    ),
    Kind(
        objects.Image,
        "images",
        Owner.TENANT,
        indexes={"manifest": lambda image: _single_key(image.manifest_digest)},
        unique={"name": lambda image: _name_in_app(image) if image.meta.tenant else _name(image)},
        for_hosts="image",
    ),
    Kind(
        objects.Registry,
        "registries",
        Owner.TENANT,
        unique={"name": lambda registry: _name_in_tenant(registry) if registry.meta.tenant else _name(registry)},
        level=WORKLOADS_LEVEL,
        secret=("sealed_password",),
        events=(CREATED, UPDATED, REMOVED),
    ),
    Kind(
        Issuer,
        "issuers",
        Owner.SHARED,
        unique={"name": _name},
        level=COMPOSE_LEVEL,
        secret=("sealed_account_key", "sealed_eab_key", "sealed_env"),
        events=(CREATED, REMOVED),
    ),
    Kind(
        Certificate,
        "certificates",
        Owner.SHARED,
        unique={"name": _name},
        level=COMPOSE_LEVEL,
        secret=("sealed_key",),
        for_hosts="certificate",
    ),
    Kind(
        Fault,
        "faults",
        Owner.TENANT,
        unique={"name": lambda fault: _name(fault) if fault.meta.tenant in ("", "default") else _name_in_tenant(fault)},
        level=COMPOSE_LEVEL,
        events=(CREATED, REMOVED),
        for_hosts="fault",
    ),
    Kind(
        KeySet, "key_sets", Owner.TENANT, unique={"name": _name_in_tenant}, level=MONITORING_LEVEL, for_hosts="key_set"
    ),
    Kind(
        ClusterAddress,
        "addresses",
        Owner.CLUSTER,
        unique={"name": _name},
        level=SITES_LEVEL,
        secret=("sealed_env",),
        events=(CREATED, REMOVED),
    ),
    Kind(Signer, "signers", Owner.CLUSTER, unique={"name": _name}, level=COMPOSE_LEVEL, events=(CREATED, REMOVED)),
    Kind(
        Webhook,
        "webhooks",
        Owner.TENANT,
        unique={"name": lambda webhook: _name_in_tenant(webhook) if webhook.confined else _name(webhook)},
        level=COMPOSE_LEVEL,
        secret=("sealed_url", "sealed_secret", "sealed_template", "sealed_headers", "sealed_password"),
        events=(CREATED, REMOVED),
    ),
    Kind(
        Notice,
        "notices",
        Owner.ADMINS,
        indexes={"webhook": lambda notice: (notice.webhook_id,)},
        level=MONITORING_LEVEL,
    ),
    Kind(
        Maintenance,
        "maintenances",
        Owner.CLUSTER,
        unique={"name": _name},
        level=COMPOSE_LEVEL,
        secret=("sealed_script",),
    ),
    Kind(
        MaintenanceSchedule,
        "schedules",
        Owner.CLUSTER,
        unique={"name": _name},
        level=COMPOSE_LEVEL,
        secret=("sealed_script",),
        events=(CREATED, REMOVED),
    ),
    Kind(
        BackupTarget,
        "backup_targets",
        Owner.CLUSTER,
        unique={"name": _name},
        level=SITES_LEVEL,
        secret=("sealed_access", "sealed_host_password"),
        events=(CREATED, REMOVED),
    ),
    Kind(Account, "accounts", Owner.ADMINS, unique={"name": _name}, level=ACCESS_LEVEL),
    Kind(Revocation, "revocations", Owner.ADMINS, level=ACCESS_LEVEL, for_hosts="revocation"),
    Kind(
        OidcProvider,
        "oidc_providers",
        Owner.ADMINS,
        unique={"name": _name},
        level=ACCESS_LEVEL,
        secret=("sealed_client_secret", "sealed_session_key"),
    ),
    Kind(OidcRule, "oidc_rules", Owner.ADMINS, unique={"name": _name}, level=ACCESS_LEVEL),
    Kind(
        RouteAuthority,
        "route_authorities",
        Owner.SHARED,
        unique={"name": _name},
        level=ACCESS_LEVEL,
        secret=("sealed_key", "sealed_next_key"),
    ),
    Kind(
        Region,
        "regions",
        Owner.CLUSTER,
        unique={
            "name": _name,
            "cluster": lambda region: region.cluster_id,
            "account": lambda region: region.account_id,
        },
        level=SITES_LEVEL,
        secret=("sealed_tickets",),
        events=(CREATED, REMOVED),
    ),
    Kind(Alert, "alerts", Owner.TENANT, level=MONITORING_LEVEL, or_cluster=True),
    Kind(Silence, "silences", Owner.TENANT, level=MONITORING_LEVEL, events=(CREATED, REMOVED), or_cluster=True),
    Kind(PlannerFault, "planner_faults", Owner.TENANT, level=ISOLATION_LEVEL, or_cluster=True),
    # Never iterate over this table: see daemon/access/audit/index.py.
    Kind(AuditRecord, "audit", Owner.ADMINS, level=ACCESS_LEVEL),
    Kind(
        objects.Lease,
        "leases",
        Owner.SHARED,
        indexes={"holder": lambda lease: _single_key(lease.holder_id), "kind": lambda lease: (lease.kind,)},
        unique={"name": _name},
    ),
)

_BY_MESSAGE: dict[type[Message], Kind] = {kind.message: kind for kind in KINDS}
_BY_TABLE: dict[str, Kind] = {kind.table: kind for kind in KINDS}
