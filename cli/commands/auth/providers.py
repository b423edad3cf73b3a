"""Implements `auth provider` and `auth rule`, which manage OIDC identity providers and the roles of their users.

A provider's "link" is the string that users pass to `fairway auth login`. The cluster stores `sealed_` fields
encrypted.
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path
from typing import Any

from cli.commands.auth.grants import grant_of, grants_text
from cli.connection import connect
from cli.durations import option_duration_ms
from cli.printing import humanize, output
from cli.printing.output import details_text
from connection.credentials import exchange
from connection.failure import EXIT_OK, EXIT_USAGE, CommandFailed
from proto import oidc_api_pb2 as api
from proto.formats import tickets
from proto.oidc_pb2 import OidcProvider, OidcRule
from proto.rules.metadata import ALL_TENANTS
from spec.formatting import duration_text, names_text

FILE_BYTES_MAX = 64 << 10
_CONDITIONS = ("group", "repository", "branch", "tag", "environment")
_RULE_HEADINGS = ("RULE", "PROVIDER", "MATCHES", "GRANTS")


def create(options: argparse.Namespace) -> int:
    kind = OidcProvider.Kind.Value(f"KIND_{options.type.upper()}")
    provider = OidcProvider(kind=kind, issuer=options.issuer, **_settings(options))
    return _set(options, api.SetProviderRequest(provider=provider), f"create provider {options.name}")


def update(options: argparse.Namespace) -> int:
    operation = f"update provider {options.name}"
    settings = _settings(options)
    if options.new_link:
        settings["sealed_session_key"] = b""  # asks the leader for a new key, which changes the login link
    if not settings:
        raise CommandFailed(operation, "give at least one setting to change", EXIT_USAGE)
    return _set(options, api.SetProviderRequest(provider=OidcProvider(**settings), update=settings), operation)


def _set(options: argparse.Namespace, request: api.SetProviderRequest, operation: str) -> int:
    request.provider.meta.name = options.name
    request.skip_check = options.no_check
    for text in options.address:
        exchange.parse_address("--address", text)
    return _show(options, connect(options).ask(operation).SetProvider(request))


def _settings(options: argparse.Namespace) -> dict[str, Any]:
    """Returns the given provider settings, keyed by field name. An empty value restores the default."""
    secret = _read_option_file("--client-secret-file", options.client_secret_file)
    ca = _read_option_file("--ca-file", options.ca_file)
    settings = {
        "audience": options.client_id,
        "sealed_client_secret": None if secret is None else secret.encode(),
        "ca_pem": ca,
        "scopes": " ".join(options.scope).replace(",", " ").split() if options.scope else None,
        "groups_claim": options.groups_claim,
        "name_claim": options.name_claim,
        "valid_ms": None
        if options.valid is None
        else min(option_duration_ms("--valid", options.valid, needs_unit=True), 1 << 31),
    }
    return {name: value for name, value in settings.items() if value is not None}


def _read_option_file(option: str, path: str | None) -> str | None:
    if not path:
        return path
    try:
        if path == "-":
            content = sys.stdin.buffer.read(FILE_BYTES_MAX + 1)
        else:
            with Path(path).open("rb") as file:
                content = file.read(FILE_BYTES_MAX + 1)
    except OSError as error:  # omit the path: the user may have passed the secret itself by mistake
        raise CommandFailed(option, f"cannot read the file: {error.strerror}", EXIT_USAGE) from None
    text = content.decode("utf-8-sig", errors="replace").strip()
    if not text or len(content) > FILE_BYTES_MAX:
        raise CommandFailed(option, f"the file is empty, or larger than {FILE_BYTES_MAX >> 10} KiB", EXIT_USAGE)
    return text


def ls(options: argparse.Namespace) -> int:
    views = _list_providers(options, "")
    if options.output == "json" and not options.quiet:
        output.print_json([_to_json(view, []) for view in views])
        return EXIT_OK
    return output.print_list(
        options,
        views,
        lambda view: view.provider.meta.name,
        ("PROVIDER", "TYPE", "ISSUER", "RULES"),
        lambda view: (view.provider.meta.name, _type(view.provider), view.provider.issuer, str(len(view.rules))),
    )


def show(options: argparse.Namespace) -> int:
    return _show(options, _list_providers(options, options.name)[0])


def _show(options: argparse.Namespace, view: api.ProviderView) -> int:
    provider = view.provider
    fields = _to_json(view, options.address)
    if options.quiet:
        print(fields["link"])
        return EXIT_OK
    is_login = provider.kind == OidcProvider.KIND_LOGIN
    details = {
        "Name": provider.meta.name,
        "Type": _type(provider),
        "Issuer": provider.issuer,
        "Client ID" if is_login else "Audience": provider.audience,
        "Client secret": "set" * view.has_client_secret,
        "CA": "private" * bool(provider.ca_pem),
        "Scopes": " ".join(provider.scopes),
        "Groups claim": provider.groups_claim,
        "Name claim": provider.name_claim,
        "Valid for": duration_text(provider.valid_ms),
    }
    lines = [details_text((row for row in details.items() if row[1]), 15)]
    if view.rules:
        lines += ["", *output.table(_RULE_HEADINGS, map(_rule_row, view.rules))]
    else:
        lines += ["", "Nobody gets access until `fairway auth rule create` adds a rule."]
    if is_login:
        lines += ["", "People log in with this command. It holds no secret.", f"fairway auth login {fields['link']}"]
    else:
        lines += ["", "Set this variable in the job. It holds no secret.", f"FAIRWAY_LOGIN={fields['link']}"]
    return output.print_result(options, fields, "\n".join(lines))


def remove(options: argparse.Namespace) -> int:
    request = api.RemoveOidcRequest(name=options.name)
    return _print_removal(options, connect(options).ask(f"remove provider {options.name}").RemoveProvider(request))


def create_rule(options: argparse.Namespace) -> int:
    conditions = {name: getattr(options, name) for name in _CONDITIONS}
    for name, value in conditions.items():
        if value == "":  # an unset shell variable must not widen the rule
            raise CommandFailed(f"--{name}", "the value is empty", EXIT_USAGE)
    claims = dict(claim.partition("=")[::2] for claim in options.claim)
    if len(claims) < len(options.claim):
        raise CommandFailed("--claim", "a claim is named twice; create one rule for each value", EXIT_USAGE)
    rule = OidcRule(provider=options.provider, grant=grant_of(options), claims=claims, **conditions)
    rule.meta.name = options.name
    reply = connect(options).ask(f"create rule {options.name}").CreateRule(api.CreateRuleRequest(rule=rule))
    for warning in reply.warnings:
        output.warn(warning)
    return output.print_result(options, reply.rule, "\n".join(output.table(_RULE_HEADINGS, [_rule_row(reply.rule)])))


def ls_rules(options: argparse.Namespace) -> int:
    rules = [rule for view in _list_providers(options, options.provider) for rule in view.rules]
    if options.tenant not in (None, "", ALL_TENANTS):
        rules = [rule for rule in rules if rule.grant.tenant == options.tenant]
    return output.print_list(options, rules, lambda rule: rule.meta.name, _RULE_HEADINGS, _rule_row)


def remove_rule(options: argparse.Namespace) -> int:
    request = api.RemoveOidcRequest(name=options.name)
    return _print_removal(options, connect(options).ask(f"remove rule {options.name}").RemoveRule(request))


def _print_removal(options: argparse.Namespace, reply: api.RemoveOidcReply) -> int:
    note = f" {names_text(reply.accounts, 'accounts')} lost what it granted." if reply.accounts else ""
    return output.print_result(options, reply, f"Removed {options.name}.{note}")


def _list_providers(options: argparse.Namespace, name: str) -> list[api.ProviderView]:
    request = api.ListProvidersRequest(name=name)
    return list(connect(options).read("list identity providers").ListProviders(request).providers)


def _to_json(view: api.ProviderView, addresses: list[str]) -> dict[str, Any]:
    link = tickets.encode(tickets.LOGIN, exchange.with_addresses(view.link, "--address", addresses))
    public_fields = {
        name: value for name, value in output.plain(view.provider).items() if not name.startswith("sealed_")
    }
    return {
        **public_fields,
        "has_client_secret": view.has_client_secret,
        "rules": list(map(output.plain, view.rules)),
        "link": link,
    }


def _type(provider: OidcProvider) -> str:
    return humanize.enum(OidcProvider.Kind.DESCRIPTOR, provider.kind)


def _rule_row(rule: OidcRule) -> tuple[str, ...]:
    conditions = {name: getattr(rule, name) for name in _CONDITIONS}
    pairs = [*conditions.items(), *sorted(rule.claims.items())]
    return (
        rule.meta.name,
        rule.provider,
        ", ".join(f"{name}={value}" for name, value in pairs if value),
        grants_text([rule.grant]),
    )
