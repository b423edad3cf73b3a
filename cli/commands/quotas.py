"""`quota set`, `ls`, `show` and `rm`."""

from __future__ import annotations

import argparse
from collections.abc import Callable

from cli.connection import connect
from cli.failure import EXIT_OK, EXIT_USAGE, CommandFailed
from cli.printing import output, words
from proto import control_pb2, objects_pb2
from spec.table import Field
from spec.tenants import QUOTA

_SHOWN: dict[str, Callable[[int], str]] = {"cpu": words.cores, "memory": words.size}  # others are counts


def change(options: argparse.Namespace) -> int:
    request = control_pb2.SetQuotaRequest(tenant=options.name)
    for field in QUOTA.fields:
        text = getattr(options, field.key.replace("-", "_"))
        if text == "none":
            request.unbound.append(field.target)
        elif text:
            try:
                setattr(request.quota, field.target, field.kind.parse(text))
            except ValueError as error:
                raise CommandFailed("quota set", f"--{field.key}: {error}, nor `none`", EXIT_USAGE) from None
    if not request.unbound and not request.quota.ListFields():
        raise CommandFailed("quota set", "no limit is given; see: fairway quota set --help", EXIT_USAGE)
    reply = (
        connect(options, all_tenants=True).ask(f"set the quota of {options.name}", repeatable=True).SetQuota(request)
    )
    return _print_one(options, reply.quota)


def ls(options: argparse.Namespace) -> int:
    views = list(_list(options, "list quotas", "").quotas)
    return output.print_list(
        options,
        views,
        lambda view: view.tenant,
        ["TENANT", *(field.key.upper() for field in QUOTA.fields[:5])],
        lambda view: [view.tenant, *(_cell(view, field) for field in QUOTA.fields[:5])],
    )


def show(options: argparse.Namespace) -> int:
    (view,) = _list(options, f"show the quota of {options.name}", options.name).quotas
    return _print_one(options, view)


def remove(options: argparse.Namespace) -> int:
    request = control_pb2.RemoveQuotaRequest(tenant=options.name)
    reply = connect(options, all_tenants=True).ask(f"remove the quota of {options.name}").RemoveQuota(request)
    return output.print_result(options, reply.quota, f"Tenant {options.name} no longer has a quota.")


def _list(options: argparse.Namespace, asked: str, tenant: str) -> control_pb2.ListQuotasReply:
    request = control_pb2.ListQuotasRequest(tenant=tenant)
    return connect(options, all_tenants=True).read(asked).ListQuotas(request)


def _print_one(options: argparse.Namespace, view: control_pb2.QuotaView) -> int:
    if options.output == "json":
        output.print_json(output.plain(view))
        return EXIT_OK
    rows = []
    for field in (each for each in QUOTA.fields if _has(view.used, each) or _has(view.quota, each)):
        over = "more than allowed" if _over(view, field) else ""
        rows.append([field.key.upper(), _text(view.used, field), _bound(view.quota, field), over])
    print(f"Tenant {view.tenant}")
    output.print_table(["", "USED", "ALLOWED", ""], rows)
    return EXIT_OK


def _cell(view: control_pb2.QuotaView, field: Field) -> str:
    """ "3/10"; "3" where there is no bound."""
    used = _text(view.used, field)
    return f"{used}/{_bound(view.quota, field)}" if _has(view.quota, field) else used


def _text(quota: objects_pb2.Quota, field: Field) -> str:
    return _SHOWN.get(field.key, str)(getattr(quota, field.target))


def _bound(quota: objects_pb2.Quota, field: Field) -> str:
    return _text(quota, field) if _has(quota, field) else "-"


def _over(view: control_pb2.QuotaView, field: Field) -> bool:
    return _has(view.quota, field) and getattr(view.used, field.target) > getattr(view.quota, field.target)


def _has(quota: objects_pb2.Quota, field: Field) -> bool:
    return any(each.name == field.target for each, _ in quota.ListFields())
