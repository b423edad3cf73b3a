"""Implements `auth invite`, `token create`, `token renew`, `ls`, `show`, `revoke` and `rm`.

An account belongs to a person or to an API token. Its "grants" are its roles in the cluster, a tenant or an app.
"""

from __future__ import annotations

import argparse
import sys
from typing import Any

from cli.commands.auth.grants import account_name, grant_of, grants_table, grants_text
from cli.connection import connect
from cli.durations import option_duration_ms
from cli.printing import humanize, output
from cli.printing.output import details_text
from cli.servers.reaching import private_note, with_context_addresses
from connection.credentials.exchange import parse_address
from connection.failure import EXIT_OK
from proto import accounts_api_pb2 as api
from proto.accounts_pb2 import Account, Grant
from proto.rules.account_states import State, ends_unix_ms, state_of
from proto.rules.metadata import ALL_TENANTS
from proto.rules.roles import limits_text, role_name


def invite(options: argparse.Namespace) -> int:
    request = api.CreateAccountRequest(
        kind=Account.KIND_USER, valid_ms=_lifetime_or_never_ms("--expires", options.expires)
    )
    if options.valid is not None:
        request.invitation_valid_ms = option_duration_ms("--valid", options.valid, needs_unit=True)
    reply = _create(options, f"invite {options.name}", request)
    until = _format_time(ends_unix_ms(reply.account))
    note = (
        f"Invited {options.name} as {grants_text(reply.account.grants)}. Send them this; it works once, until {until}."
    )
    return _print_created(options, reply, note, f"fairway auth accept {reply.text}")


def create_token(options: argparse.Namespace) -> int:
    request = api.CreateAccountRequest(
        kind=Account.KIND_TOKEN, valid_ms=_lifetime_or_never_ms("--valid", options.valid)
    )
    reply = _create(options, f"create the token {options.name}", request)
    note = (
        f"Created {options.name} as {grants_text(reply.account.grants)}; expires: "
        f"{_format_time(reply.account.expires_unix_ms)}. Set FAIRWAY_TOKEN to this; it is not shown again."
    )
    return _print_created(options, reply, note, reply.text)


def renew_token(options: argparse.Namespace) -> int:
    request = api.RenewTokenRequest(name=account_name(options.name))
    if options.valid is not None:
        request.valid_ms = _lifetime_or_never_ms("--valid", options.valid)
    if options.overlap != "0":
        request.overlap_ms = option_duration_ms("--overlap", options.overlap, 0, needs_unit=True)
    request.addresses.extend(parse_address("--address", text) for text in options.address)
    cluster = connect(options, all_tenants=True)
    reply = cluster.ask(f"renew the token {request.name}").RenewToken(request)
    if not request.addresses and not reply.account.addresses:
        reply.text = with_context_addresses(reply.text, cluster.target)
    for warning in reply.warnings:
        output.warn(warning)
    account = reply.account
    until = _format_time(reply.overlap_ends_unix_ms, "")
    note = (
        f"Renewed {account.meta.name} as {grants_text(account.grants)}; "
        f"expires: {_format_time(account.expires_unix_ms)}. "
        f"The old secret {f'works until {until}' if until else 'no longer works'}. "
        "Set FAIRWAY_TOKEN to this; it is not shown again."
    )
    return _print_created(options, reply, note, reply.text)


def _lifetime_or_never_ms(name: str, text: str) -> int:
    return 0 if text.lower() == "never" else option_duration_ms(name, text, needs_unit=True)


def _create(options: argparse.Namespace, operation: str, request: api.CreateAccountRequest) -> api.CreateAccountReply:
    request.name = options.name
    request.grant.CopyFrom(grant_of(options))
    request.addresses.extend(parse_address("--address", text) for text in options.address)
    cluster = connect(options)
    cluster.tenant = ""
    reply = cluster.ask(operation).CreateAccount(request)
    if not request.addresses:
        reply.text = with_context_addresses(reply.text, cluster.target)
    for warning in reply.warnings:
        output.warn(warning)
    return reply


def _print_created(
    options: argparse.Namespace, reply: api.CreateAccountReply | api.RenewTokenReply, note: str, line: str
) -> int:
    if options.output != "json" and not options.quiet:
        print(note + ("" if options.address else private_note(reply.text)), file=sys.stderr)
    return output.print_result(options, reply, reply.text if options.quiet else line)


def ls(options: argparse.Namespace) -> int:
    reply = connect(options).read("list accounts").ListAccounts(api.ListAccountsRequest())
    now = reply.now_unix_ms
    tenant = "" if options.tenant == ALL_TENANTS else options.tenant
    accounts = [
        account for account in reply.accounts if not tenant or any(grant.tenant == tenant for grant in account.grants)
    ]
    if options.output == "json" and not options.quiet:
        output.print_json([_to_json(account, now) for account in accounts])
        return EXIT_OK
    return output.print_list(
        options,
        accounts,
        lambda account: account.meta.name,
        ("NAME", "KIND", "STATE", "EXPIRES", "AGE", "GRANTS"),
        lambda account: (
            account.meta.name,
            humanize.enum(Account.Kind.DESCRIPTOR, account.kind),
            state_of(account, now).value,
            _time_left(account, now),
            humanize.age(account.meta.created_unix_ms, now),
            ", ".join(map(_format_grant, account.grants)) or "-",
        ),
    )


def show(options: argparse.Namespace) -> int:
    request = api.ListAccountsRequest(name=account_name(options.name))
    reply = connect(options).read(f"show {request.name}").ListAccounts(request)
    account = reply.accounts[0]
    details = {
        "Name": account.meta.name,
        "Kind": humanize.enum(Account.Kind.DESCRIPTOR, account.kind),
        "State": state_of(account, reply.now_unix_ms).value,
        "Created": _format_time(account.meta.created_unix_ms, "")
        + f" by {account.created_by}" * bool(account.created_by),
        "Issued on": account.issued_on,
        "Issuer": account.oidc.issuer,
        "Subject": account.oidc.subject,
        "Accept by": _format_time(account.invitation_expires_unix_ms, ""),
        "Expires": _format_time(account.expires_unix_ms),
        "Revoked": _format_time(account.revoked_unix_ms, ""),
    }
    text = details_text((row for row in details.items() if row[1]), 11) + "\n"
    return output.print_result(options, _to_json(account, reply.now_unix_ms), f"{text}\n{grants_table(account.grants)}")


def revoke(options: argparse.Namespace) -> int:
    return _revoke(options, "Revoked", remove=False)


def remove(options: argparse.Namespace) -> int:
    return _revoke(options, "Revoked and removed", remove=True)


def _revoke(options: argparse.Namespace, verb: str, *, remove: bool) -> int:
    request = api.RevokeAccountRequest(name=account_name(options.name), remove=remove)
    reply = connect(options).ask(f"revoke {request.name}", repeatable=not remove).RevokeAccount(request)
    for warning in reply.warnings:
        output.warn(warning)
    return output.print_result(options, reply.account, f"{verb} {reply.account.meta.name}.")


def _to_json(account: Account, now_unix_ms: int) -> dict[str, Any]:
    return {"name": account.meta.name, "state": state_of(account, now_unix_ms).value, **output.plain(account)}


def _format_grant(grant: Grant) -> str:
    scope = f":{grant.tenant}" * bool(grant.tenant) + f"/{grant.app}" * bool(grant.app)
    return role_name(grant.role) + scope + " (limited)" * bool(limits_text(grant))


def _time_left(account: Account, now_unix_ms: int) -> str:
    if state_of(account, now_unix_ms) in (State.REVOKED, State.EXPIRED):
        return "-"
    return f"in {humanize.duration(end_unix_ms - now_unix_ms)}" if (end_unix_ms := ends_unix_ms(account)) else "never"


def _format_time(unix_ms: int, unset: str = "never") -> str:
    """Formats a time to the minute, or returns `unset` if the time is 0."""
    return humanize.timestamp(unix_ms)[:16].replace("T", " ") if unix_ms else unset
