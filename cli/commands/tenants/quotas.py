"""Implements `quota set`, `ls`, `show` and `rm`, which manage the resource limits of tenants.

Each limit is a `Field` of the table QUOTA. Its `key` is the option's name, and its `target` is the protobuf field.
A `*_LEVEL` is a feature level: the cluster reaches it once all hosts run a version that has those features.
"""

from __future__ import annotations

import argparse
from collections.abc import Callable

from cli.connection import connect
from cli.feature_level import require_level
from cli.printing import humanize, output
from connection.cluster import Cluster
from connection.failure import EXIT_OK, EXIT_USAGE, CommandFailed
from proto import control_pb2, objects_pb2
from proto.rules.levels import ACCESS_LEVEL, ISOLATION_LEVEL
from spec.formatting import names_text
from spec.table import Field
from spec.tenants import QUOTA, needs_isolation_level

# Keyed by the unit at the end of a field's name. Other fields are plain counts.
_FORMATTERS: dict[str, Callable[[int], str]] = {"millis": humanize.cores, "bytes": humanize.size}
_BASIC_LIMITS = ("tasks", "cpu", "memory", "ports", "volumes")  # the limits that every Fairway version supports


def change(options: argparse.Namespace) -> int:
    request = control_pb2.SetQuotaRequest(tenant=options.name)
    for field in QUOTA.fields:
        text = getattr(options, field.key.replace("-", "_"))
        if text == "none":
            request.unbound.append(field.target)  # makes this field unlimited
        elif text:
            try:
                setattr(request.quota, field.target, field.kind.parse(text))
            except ValueError as error:
                raise CommandFailed("quota set", f"--{field.key}: {error}, nor `none`", EXIT_USAGE) from None
    if not request.unbound and not request.quota.ListFields():
        raise CommandFailed("quota set", "no limit is given; see: fairway quota set --help", EXIT_USAGE)
    cluster = connect(options, all_tenants=True)
    operation = f"set the quota of {options.name}"
    require_known_limits(cluster, operation, request.quota)
    if any(_is_set(request.quota, field) for field in QUOTA.fields if field.key not in _BASIC_LIMITS):
        require_level(cluster, operation, ACCESS_LEVEL, "these limits")  # an older leader would store and ignore them
    reply = cluster.ask(operation, repeatable=True).SetQuota(request)
    return _print_quota(options, reply.quota)


def require_known_limits(cluster: Cluster, operation: str, quota: objects_pb2.Quota) -> None:
    """Raises CommandFailed if hosts with an older build would ignore one of the quota's limits."""
    if needs_isolation_level(quota):
        require_level(cluster, operation, ISOLATION_LEVEL, "limits on stored or written bytes")
    if quota.HasField("backup_bytes"):  # an older leader would accept this limit without enforcing it
        nodes = cluster.read(operation).ListNodes(control_pb2.ListNodesRequest()).nodes
        feature = objects_pb2.BUILD_FEATURE_BACKUP_QUOTA
        if old_hosts := sorted(
            view.node.meta.name for view in nodes if feature not in view.node.description.build_features
        ):
            raise CommandFailed(
                operation, f"fairway on {names_text(old_hosts, 'hosts')} is too old for --backups; upgrade it first"
            )


def ls(options: argparse.Namespace) -> int:
    views = list(_list(options, "list quotas", "").quotas)
    columns = [
        field
        for field in QUOTA.fields
        if field.key in _BASIC_LIMITS or any(_is_set(view.quota, field) for view in views)
    ]
    return output.print_list(
        options,
        views,
        lambda view: view.tenant,
        ["TENANT", *(field.key.upper() for field in columns)],
        lambda view: [view.tenant, *(usage_cell(view.quota, view.used, field) for field in columns)],
    )


def show(options: argparse.Namespace) -> int:
    (view,) = _list(options, f"show the quota of {options.name}", options.name).quotas
    return _print_quota(options, view)


def remove(options: argparse.Namespace) -> int:
    request = control_pb2.RemoveQuotaRequest(tenant=options.name)
    reply = connect(options, all_tenants=True).ask(f"remove the quota of {options.name}").RemoveQuota(request)
    return output.print_result(options, reply.quota, f"Tenant {options.name} no longer has a quota.")


def _list(options: argparse.Namespace, operation: str, tenant: str) -> control_pb2.ListQuotasReply:
    request = control_pb2.ListQuotasRequest(tenant=tenant)
    return connect(options, all_tenants=True).read(operation).ListQuotas(request)


def _print_quota(options: argparse.Namespace, view: control_pb2.QuotaView) -> int:
    if options.output == "json":
        output.print_json(output.plain(view))
        return EXIT_OK
    print(f"Tenant {view.tenant}")
    print_usage(view.quota, view.used)
    return EXIT_OK


def print_usage(quota: objects_pb2.Quota, used: objects_pb2.Quota) -> None:
    """Prints usage beside the limits.

    Usage may be missing: older daemons measure less, and none measures call rates.
    """
    rows = [
        [
            field.key.upper(),
            _format_field(used, field),
            _format_field(quota, field),
            "more than allowed" * _exceeds_quota(quota, used, field),
        ]
        for field in QUOTA.fields
        if _is_set(used, field) or _is_set(quota, field)
    ]
    output.print_table(["", "USED", "ALLOWED", ""], rows)


def usage_cell(quota: objects_pb2.Quota, used: objects_pb2.Quota, field: Field) -> str:
    """Formats usage and limit as "3/10", or as "3" if there is no limit."""
    return (
        f"{_format_field(used, field)}/{_format_field(quota, field)}"
        if _is_set(quota, field)
        else _format_field(used, field)
    )


def _format_field(quota: objects_pb2.Quota, field: Field) -> str:
    formatter = _FORMATTERS.get(field.target.rpartition("_")[2], str)
    return formatter(getattr(quota, field.target)) if _is_set(quota, field) else "-"


def _exceeds_quota(quota: objects_pb2.Quota, used: objects_pb2.Quota, field: Field) -> bool:
    return _is_set(quota, field) and getattr(used, field.target) > getattr(quota, field.target)


def _is_set(quota: objects_pb2.Quota, field: Field) -> bool:
    return any(descriptor.name == field.target for descriptor, _ in quota.ListFields())
