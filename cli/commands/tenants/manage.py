"""Implements `tenant create`, `update`, `ls`, `show` and `rm`.

The options come from a table of `Field`s. A field's `key` is the option's name, its `target` is the protobuf field, and
its `kind` parses and formats the value.
A `*_LEVEL` is a feature level: the cluster reaches it once all hosts run a version that has those features.
"""

from __future__ import annotations

import argparse
import secrets
from collections.abc import Iterator

from cli.commands.tenants.quotas import print_usage, require_known_limits, usage_cell
from cli.connection import chosen_tenant, connect
from cli.feature_level import require_level
from cli.printing import output
from cli.printing.output import details_text
from connection.cluster import Cluster
from connection.failure import EXIT_OK, EXIT_USAGE, CommandFailed
from proto import tenants_api_pb2 as api
from proto.objects_pb2 import Tenant
from proto.rules.levels import RECOVERY_LEVEL
from spec.app import DEFAULT_TENANT
from spec.kinds import TextList, one_of
from spec.problems import Diagnostics, KeyPath
from spec.table import Field
from spec.tenants import QUOTA, SETTINGS, TENANT, message_and_field

_FIELDS = {field.key: field for field in SETTINGS.fields}
_LISTED_QUOTA_FIELDS = [field for field in QUOTA.fields if field.key in ("tasks", "cpu", "memory", "disk")]


def create(options: argparse.Namespace) -> int:
    operation = f"create tenant {options.name}"
    request = _request(options, operation)
    reply = _connect(options, operation, request).ask(operation, repeatable=True).CreateTenant(request)
    name = options.name
    if isolation_changes := reply.adoption:  # set if the tenant existed, but was not isolated
        heading = f"Tenant {name} exists and {'would be' if options.dry_run else 'is now'} isolated:"
        text = "\n".join([heading, *(f"  - {line}" for line in isolation_changes)])
    elif options.dry_run:
        text = f"Tenant {name} would be created."
    else:
        text = f"Created tenant {name}. To let somebody in: fairway auth invite NAME --role developer --tenant {name}"
    return _print_reply(options, reply, text)


def update(options: argparse.Namespace) -> int:
    operation = f"update tenant {options.name}"
    request = _request(options, operation)
    for text in options.remove:
        _add_removal(request, text, operation)
    if not (request.clear or request.set.ListFields() or request.remove.ListFields()):
        raise CommandFailed(operation, "no change is given; see: fairway tenant update --help", EXIT_USAGE)
    reply = _connect(options, operation, request).ask(operation).UpdateTenant(request)
    return _print_reply(options, reply, f"Tenant {options.name} {'would be' if options.dry_run else 'is'} updated.")


def _connect(options: argparse.Namespace, operation: str, request: api.SetTenantRequest) -> Cluster:
    cluster = connect(options, all_tenants=True)
    require_known_limits(cluster, operation, request.set.quota)
    if request.set.backup_targets or request.remove.backup_targets:  # an older leader would ignore them
        require_level(cluster, operation, RECOVERY_LEVEL, "grants of backup targets")
    return cluster


def _request(options: argparse.Namespace, operation: str) -> api.SetTenantRequest:
    request = api.SetTenantRequest(name=options.name, plan_only=options.dry_run, request_id=secrets.token_hex(13))
    for key, field in _FIELDS.items():
        value = getattr(options, key.replace("-", "_"))
        if not value or isinstance(field.kind, TextList):
            _parse_field(field, value, request.set, operation)
            continue
        request.clear.append(field.target)  # clear it first, since protobuf does not send a value of 0
        if value != "none" or key == "description":
            _parse_field(field, value, request.set, operation)
    return request


def _add_removal(request: api.SetTenantRequest, text: str, operation: str) -> None:
    key, _, value = text.removeprefix("--").partition("=")
    field = _FIELDS.get(key)
    if field is None:
        raise CommandFailed(operation, f"--remove: {key!r} is not {one_of(_FIELDS)}", EXIT_USAGE)
    if "=" not in text:
        request.clear.append(field.target)
    elif isinstance(field.kind, TextList) and value:
        _parse_field(field, [value], request.remove, operation)
    else:
        raise CommandFailed(operation, f"to reset --{key}, write: --remove {key}", EXIT_USAGE)


def _parse_field(field: Field, value: object, tenant: Tenant, operation: str) -> None:
    if not value:
        return
    findings = Diagnostics()
    field.kind.fill(value, *message_and_field(tenant, field), KeyPath(findings))
    if findings.problems:
        raise CommandFailed(operation, f"--{field.key}: {findings.problems[0].message}", EXIT_USAGE)


def _print_reply(options: argparse.Namespace, reply: api.SetTenantReply, text: str) -> int:
    code = output.print_result(options, reply, text)
    for warning in reply.warnings:
        output.warn(warning)
    return code


def ls(options: argparse.Namespace) -> int:
    return output.print_list(
        options,
        _list(options, "list tenants", ""),
        lambda view: view.tenant.meta.name,
        ["TENANT", "ISOLATED", "APPS", *(field.key.upper() for field in _LISTED_QUOTA_FIELDS), "DESCRIPTION"],
        lambda view: [
            view.tenant.meta.name,
            "yes" if view.tenant.isolated else "no",
            str(view.app_count),
            *(usage_cell(view.tenant.quota, view.used, field) for field in _LISTED_QUOTA_FIELDS),
            view.tenant.description,
        ],
    )


def show(options: argparse.Namespace) -> int:
    name = options.name or chosen_tenant(options)
    operation = f"show tenant {name}".rstrip()
    views = _list(options, operation, name)
    matches = views if len(views) == 1 else [view for view in views if view.tenant.meta.name == DEFAULT_TENANT]
    if not matches:
        names = ", ".join(view.tenant.meta.name for view in views) or "you have none"
        raise CommandFailed(operation, f"name one of your tenants ({names})", EXIT_USAGE)
    (view,) = matches
    if options.output == "json":
        output.print_json(output.plain(view))
        return EXIT_OK
    rows = list(_rows(view))
    width = max(len(label) for label, _ in rows) + 2
    print(details_text(rows, width), end="\n\n")
    print_usage(view.tenant.quota, view.used)
    return EXIT_OK


def _rows(view: api.TenantView) -> Iterator[tuple[str, str]]:
    tenant = view.tenant
    yield "tenant", tenant.meta.name
    yield "isolated", "yes" if tenant.isolated else "no, but strict" if view.strict else "no"
    yield "apps", str(view.app_count)
    yield "runs on", ", ".join(view.hosts) or "no host"
    for field in TENANT.fields:
        if value := getattr(tenant, field.target):
            text = value if isinstance(value, str) else field.kind.format_value(value)
            yield field.key, ", ".join(value) if isinstance(field.kind, TextList) else text


def remove(options: argparse.Namespace) -> int:
    request = api.RemoveTenantRequest(name=options.name, plan_only=options.dry_run)
    reply = connect(options, all_tenants=True).ask(f"remove tenant {options.name}").RemoveTenant(request)
    message = f"{'Would remove' if options.dry_run else 'Removed'} tenant {options.name}"
    return output.print_result(
        options, reply, f"{message} ({'; '.join(reply.removed)})." if reply.removed else f"{message}."
    )


def _list(options: argparse.Namespace, operation: str, name: str) -> list[api.TenantView]:
    return list(
        connect(options, all_tenants=True).read(operation).ListTenants(api.ListTenantsRequest(name=name)).tenants
    )
