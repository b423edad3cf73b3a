"""Validates an OIDC token's claims, and finds the rules that they match. Pure.

A rule gives a role to the people or CI jobs whose tokens match it.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from daemon.node.errors import Kind, Refused
from proto.oidc_pb2 import OidcProvider, OidcRule

Claims = Mapping[str, Any]

CLOCK_SKEW_S_MAX = 120
SUBJECT_CHARACTERS_MAX = 1024
GROUPS_SHOWN_MAX = 10


@dataclass(frozen=True)
class Platform:
    """Describes a CI system.

    `triggers` lists the events with which only someone with write access can start a job. Jobs for pull requests also
    carry the repository's name and a branch name, but may run the code of a fork.
    """

    issuer: str
    repository_claim: str
    trigger_claim: str
    triggers: tuple[str, ...]


PLATFORMS = {
    OidcProvider.KIND_GITHUB: Platform(
        "https://token.actions.githubusercontent.com",
        "repository",
        "event_name",
        ("push", "create", "release", "schedule", "deployment", "workflow_dispatch", "repository_dispatch"),
    ),
    OidcProvider.KIND_GITLAB: Platform(
        "https://gitlab.com",
        "project_path",
        "pipeline_source",
        ("push", "web", "schedule", "api", "trigger", "pipeline"),
    ),
}


def check_claims(provider: OidcProvider, claims: Claims, now_unix_s: float) -> None:
    """Validates the claims by OpenID Connect Core, section 3.1.3.7. Raises Refused (DENIED)."""
    issuer = claims.get("iss")
    subject = claims.get("sub")
    audiences = values_of(claims, "aud")
    if not isinstance(issuer, str) or issuer.rstrip("/") != provider.issuer:
        raise _denied(f"was issued by {quote_untrusted(issuer)}, not by {provider.issuer}")
    if provider.audience not in audiences or isinstance(claims["aud"], dict):
        raise _denied(
            f"has the audience {quote_untrusted(', '.join(audiences))}; this cluster expects {provider.audience!r}"
        )
    if provider.kind == OidcProvider.KIND_LOGIN and claims.get("azp", provider.audience) != provider.audience:
        raise _denied(f"was issued to the client {quote_untrusted(claims['azp'])}, not to {provider.audience!r}")
    if not isinstance(subject, str) or not 0 < len(subject) <= SUBJECT_CHARACTERS_MAX or not subject.isprintable():
        raise _denied("has no usable subject")
    expires_s = _time(claims, "exp", None)
    not_before_s = max(_time(claims, "nbf", 0), _time(claims, "iat", 0))
    if now_unix_s >= expires_s + CLOCK_SKEW_S_MAX:
        raise _denied(f"expired {now_unix_s - expires_s:.0f} s ago by the leader's clock")
    if now_unix_s < not_before_s - CLOCK_SKEW_S_MAX:
        raise _denied(f"is valid only in {not_before_s - now_unix_s:.0f} s; check the leader's clock")


def values_of(claims: Claims, name: str) -> list[str]:
    """Returns a claim as a list of strings. A name that is not a claim is read as a path: `realm_access.roles`."""
    value = _value_at(claims, name)
    items = value if isinstance(value, list | dict) else [value]  # some providers list roles as an object's keys
    flat_items = [value for item in items for value in (item if isinstance(item, list) else [item])]
    return [
        str(value).lower() if isinstance(value, bool) else str(value)
        for value in flat_items
        if isinstance(value, str | int)
    ]


def matches(pattern: str, text: str) -> bool:
    """Matches a glob, in linear time per part: `*` stands for any characters but `/`, and `**` for any at all."""
    positions = {0}
    for part in re.split(r"(\*+)", pattern):
        if part.startswith("*"):
            for index in range(len(text)):
                if index in positions and (part != "*" or text[index] != "/"):
                    positions.add(index + 1)
        else:
            positions = {index + len(part) for index in positions if text.startswith(part, index)}
    return len(text) in positions


def matching_rules(provider: OidcProvider, rules: Iterable[OidcRule], claims: Claims) -> list[OidcRule]:
    platform = PLATFORMS.get(provider.kind)
    matched_rules = [rule for rule in rules if _matches_rule(provider, rule, claims)]
    if platform is None or _text(claims, platform.trigger_claim) in platform.triggers:
        return matched_rules
    return [rule for rule in matched_rules if platform.trigger_claim in rule.claims]


def mismatch(provider: OidcProvider, rules: Iterable[OidcRule], claims: Claims) -> str:
    """Explains why no rule matches. Any user of the provider may read the message, so it quotes only the token."""
    name = provider.meta.name
    if (platform := PLATFORMS.get(provider.kind)) is not None:
        job = {key: value for key, value in job_of(provider, claims).items() if value}
        trigger = _text(claims, platform.trigger_claim)
        summary = ", ".join(
            f"{key} {quote_untrusted(value)}" for key, value in {**job, platform.trigger_claim: trigger}.items()
        )
        if any(_matches_rule(provider, rule, claims) for rule in rules):
            return (
                f"this job ({summary}) may run code from a fork; it matches only a rule of provider {name} "
                f"that has --claim {platform.trigger_claim}=..."
            )
        return (
            f"no rule of provider {name} matches this job ({summary}); "
            "an admin adds one with `fairway auth rule create`"
        )
    groups = values_of(claims, provider.groups_claim)
    has_email_rule = "email" in claims and any("email" in rule.claims for rule in rules)
    if has_email_rule and values_of(claims, "email_verified") != ["true"]:
        summary = "it does not say that your e-mail address is verified, so only rules for groups count"
    elif groups:
        more_text = f" and {len(groups) - GROUPS_SHOWN_MAX} more" if len(groups) > GROUPS_SHOWN_MAX else ""
        summary = f"your groups are {', '.join(map(quote_untrusted, groups[:GROUPS_SHOWN_MAX]))}{more_text}"
    elif provider.groups_claim in values_of(claims, "_claim_names"):
        summary = (
            "you are in too many groups for its tokens; have it send only those that are assigned to the application"
        )
    else:
        summary = f"it sent no claim {provider.groups_claim!r}; check its --scope and --groups-claim"
    return f"no rule of provider {name} gives you access ({summary}); an admin adds one with `fairway auth rule create`"


def job_of(provider: OidcProvider, claims: Claims) -> dict[str, str]:
    """Returns a CI job's attributes, keyed by the field names of a rule; a value is empty if the job has none."""
    ref = _text(claims, "ref")
    ref_type = _text(claims, "ref_type")
    if provider.kind == OidcProvider.KIND_GITLAB:
        ref = _text(claims, "ref_path") or {"branch": "refs/heads/", "tag": "refs/tags/"}.get(ref_type, "refs/?/") + ref
    return {
        "repository": _text(claims, PLATFORMS[provider.kind].repository_claim).lower(),
        "branch": ref.removeprefix("refs/heads/") if ref.startswith("refs/heads/") else "",
        "tag": ref.removeprefix("refs/tags/") if ref.startswith("refs/tags/") else "",
        "environment": _text(claims, "environment"),
    }


def quote_untrusted(value: object) -> str:
    """Quotes and truncates untrusted text for a message."""
    return repr(str(value)[:200])


def _matches_rule(provider: OidcProvider, rule: OidcRule, claims: Claims) -> bool:
    if provider.kind in PLATFORMS:
        for field, value in job_of(provider, claims).items():
            if (pattern := getattr(rule, field)) and not (value and matches(pattern, value)):
                return False
    elif rule.group and rule.group not in values_of(claims, provider.groups_claim):
        return False
    if "email" in rule.claims and values_of(claims, "email_verified") != ["true"]:
        return False
    return all(
        any(matches(pattern, value) for value in values_of(claims, name)) for name, pattern in rule.claims.items()
    )


def _value_at(value: Any, path: str) -> Any:
    if not isinstance(value, Mapping):
        return None
    if path in value:
        return value[path]
    nested_values = (_value_at(value[key], path[len(key) + 1 :]) for key in value if path.startswith(f"{key}."))
    return next((candidate for candidate in nested_values if candidate is not None), None)


def _text(claims: Claims, name: str) -> str:
    return value if isinstance(value := claims.get(name), str) else ""


def _time(claims: Claims, name: str, default: float | None) -> float:
    value = claims.get(name, default)
    if isinstance(value, bool) or not isinstance(value, int | float) or not abs(value) < 2**53:
        raise _denied(f"has no valid time in {name!r}")
    return value


def _denied(problem: str) -> Refused:
    return Refused(f"the token {problem}", Kind.DENIED)
