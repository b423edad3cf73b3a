"""Creates, changes and removes identity providers and their rules. Pure.

A rule gives a grant to the people or CI pipelines whose tokens match it. Fields named `sealed_*` are encrypted in the
store; `complete` and `updated` get them decrypted.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from copy import deepcopy
from urllib.parse import urlsplit

from cryptography import x509
from google.protobuf.field_mask_pb2 import FieldMask

from daemon.access.accounts import check_grant, normalised_grant
from daemon.access.oidc.claims import PLATFORMS
from daemon.node.errors import Kind, Refused
from daemon.node.identity.certificates import certificate_pem
from daemon.state.draft import Draft
from proto.accounts_pb2 import Account
from proto.oidc_pb2 import OidcProvider, OidcRule
from proto.rules.addresses import is_loopback
from raft.store import Store
from spec.webhooks import address_problem

PROVIDERS_MAX = 20
RULES_MAX = 1000
PROVIDER_BYTES_MAX = 64 << 10
RULE_BYTES_MAX = 4 << 10
VALID_MS_MIN = 300_000
VALID_MS_DEFAULT = 3_600_000
VALID_MS_MAX = 86_400_000
LOGIN_FIELDS = ("sealed_client_secret", "scopes", "groups_claim", "name_claim")
CHANGEABLE = ("audience", "ca_pem", "valid_ms", "sealed_session_key", *LOGIN_FIELDS)
_PROVIDER_NAME = re.compile(r"[a-z0-9](?:[a-z0-9-]{0,18}[a-z0-9])?")  # it becomes part of accounts' names
_RULE_NAME = re.compile(r"[a-z0-9](?:[a-z0-9._-]{0,61}[a-z0-9])?")
_SCOPE = re.compile(r"[!#-\[\]-~]+")  # RFC 6749, section 3.3


def find_provider(store: Store, name: str) -> OidcProvider:
    """Returns the provider with this name, or raises Refused (NOT_FOUND)."""
    provider = store.table(OidcProvider).unique("name", name)
    if provider is None:
        raise Refused(f"there is no provider {name[:64]!r}; `fairway auth provider ls` lists them", Kind.NOT_FOUND)
    return provider


def rules_of(store: Store, provider: OidcProvider) -> list[OidcRule]:
    rules = (rule for rule in store.table(OidcRule) if rule.provider == provider.meta.name)
    return sorted(rules, key=lambda rule: rule.meta.name)


def url_problem(url: str) -> str:
    try:
        parts = urlsplit(url)
        host = parts.hostname or ""
        _ = parts.port
    except ValueError:
        return "is not a URL"
    if not host or not url.isascii() or not url.isprintable() or " " in url or "@" in parts.netloc:
        return "is not a URL like https://login.example.com"
    if parts.scheme != "https" and not (parts.scheme == "http" and is_loopback(host)):
        return "must begin with https://"
    return address_problem(host)


def complete(provider: OidcProvider, cluster_id: str) -> None:
    """Fills in the defaults. Raises Refused where the settings cannot work."""
    if not _PROVIDER_NAME.fullmatch(provider.meta.name):
        raise Refused("a provider's name has up to 20 of a-z, 0-9 and '-'")
    if provider.ByteSize() > PROVIDER_BYTES_MAX:
        raise Refused(f"a provider's settings may take at most {PROVIDER_BYTES_MAX >> 10} KiB")
    if (platform := PLATFORMS.get(provider.kind)) is not None:
        if any(getattr(provider, name) for name in LOGIN_FIELDS):
            raise Refused("a client secret, scopes and the claims for groups and names apply only to logins")
        provider.issuer = provider.issuer or platform.issuer
        provider.audience = provider.audience or f"fairway:{cluster_id}"
    elif provider.kind != OidcProvider.KIND_LOGIN:
        raise Refused("a provider's type is login, github or gitlab")
    elif not provider.issuer or not provider.audience:
        raise Refused("a provider for logins needs --issuer and --client-id")
    else:
        provider.groups_claim = provider.groups_claim or "groups"
    provider.issuer = provider.issuer.removesuffix("/.well-known/openid-configuration").rstrip("/")
    if problem := url_problem(provider.issuer) or "must have no query" * bool(set("?#") & set(provider.issuer)):
        raise Refused(f"the issuer {problem}")
    if not provider.audience.isprintable() or len(provider.audience) > 255:
        raise Refused("the audience or client ID must be printable, and have at most 255 characters")
    provider.valid_ms = provider.valid_ms or VALID_MS_DEFAULT
    if not VALID_MS_MIN <= provider.valid_ms <= VALID_MS_MAX:
        raise Refused("--valid must be from 5m to 24h")
    if not all(map(_SCOPE.fullmatch, provider.scopes)):
        raise Refused("a scope is one word of printable ASCII")
    if not provider.sealed_client_secret.isascii() or not provider.sealed_client_secret.decode().isprintable():
        raise Refused("the client secret must be one line of printable ASCII")
    if provider.ca_pem:
        provider.ca_pem = _certificates(provider.ca_pem)


def updated(unsealed: OidcProvider, changes: OidcProvider, fields: Sequence[str]) -> OidcProvider:
    """Returns a copy of `unsealed` with `fields` taken from `changes`. Raises Refused if one cannot be changed."""
    if immutable_fields := sorted(set(fields) - set(CHANGEABLE)):
        raise Refused(f"a provider's {immutable_fields[0][:64]} cannot be changed; create another provider")
    result = deepcopy(unsealed)
    FieldMask(paths=fields).MergeMessage(changes, result, replace_repeated_field=True)
    return result


def check_new_provider(store: Store, name: str) -> None:
    """Raises Refused if the name is taken or there are too many providers."""
    if store.table(OidcProvider).unique("name", name) is not None:
        raise Refused(f"there is a provider {name} already; `fairway auth provider update` changes it", Kind.CONFLICT)
    if len(store.table(OidcProvider)) >= PROVIDERS_MAX:
        raise Refused(f"there are {PROVIDERS_MAX} providers already", Kind.EXHAUSTED)


def plan_remove_provider(draft: Draft, name: str) -> list[str]:
    """Deletes a provider, its rules and its accounts, and returns the accounts' names. Revoked accounts stay, to
    keep their holders out if the issuer is added again."""
    provider = find_provider(draft.store, name)
    draft.delete(provider)
    for rule in rules_of(draft.store, provider):
        draft.delete(rule)
    accounts = [account for account in draft.store.table(Account) if account.oidc.provider_id == provider.meta.id]
    accounts = [account for account in accounts if not account.revoked_unix_ms]
    for account in accounts:
        draft.delete(account)
    return sorted(account.meta.name for account in accounts)


def plan_create_rule(draft: Draft, rule: OidcRule) -> None:
    """Validates and creates a rule. Raises Refused."""
    store = draft.store
    provider = find_provider(store, rule.provider)
    if not _RULE_NAME.fullmatch(rule.meta.name):
        raise Refused("a rule's name has up to 63 of a-z, 0-9, '.', '_' and '-'")
    if rule.ByteSize() > RULE_BYTES_MAX:
        raise Refused(f"a rule may take at most {RULE_BYTES_MAX >> 10} KiB")
    if not all(name and pattern for name, pattern in rule.claims.items()):
        raise Refused("--claim needs a name and a pattern, such as ref_protected=true")
    if problem := _pipeline_problem(rule) if provider.kind in PLATFORMS else _login_problem(rule):
        raise Refused(f"rule {rule.meta.name} {problem}")
    rule.grant.CopyFrom(normalised_grant(store, rule.grant))
    check_grant(store, rule.grant)
    if store.table(OidcRule).unique("name", rule.meta.name) is not None:
        raise Refused(f"there is a rule {rule.meta.name} already; remove it first", Kind.CONFLICT)
    if len(store.table(OidcRule)) >= RULES_MAX:
        raise Refused(f"there are {RULES_MAX} rules already", Kind.EXHAUSTED)
    draft.create(rule)


def rule_warnings(rule: OidcRule) -> list[str]:
    if rule.environment and not (rule.branch or rule.tag or "ref_protected" in rule.claims):
        return [
            f"a job names its own environment, so whoever can push any branch matches rule {rule.meta.name}; "
            "add --branch or --tag, or limit the environment's branches at GitHub or GitLab"
        ]
    return []


def plan_remove_rule(draft: Draft, name: str) -> list[str]:
    """Deletes a rule and its grant from all accounts, and returns their names. Raises Refused (NOT_FOUND)."""
    rule = draft.store.table(OidcRule).unique("name", name)
    if rule is None:
        raise Refused(f"there is no rule {name[:64]!r}; `fairway auth rule ls` lists them", Kind.NOT_FOUND)
    draft.delete(rule)
    holders = [account for account in draft.store.table(Account) if rule.meta.id in rule_ids(account)]
    for account in holders:
        draft.update(without_rules(account, {rule.meta.id}, draft.now_unix_ms))
    return sorted(holder.meta.name for holder in holders)


def rule_ids(account: Account) -> set[str]:
    return {grant.rule_id for grant in account.grants if grant.rule_id}


def without_rules(account: Account, ids: Collection[str], now_unix_ms: int) -> Account:
    """Returns a copy of the account without these rules' grants.

    An account that has no grant from any rule left expires, even if an admin has given it other grants.
    """
    after = deepcopy(account)
    del after.grants[:]
    after.grants.extend(grant for grant in account.grants if grant.rule_id not in ids)
    if not rule_ids(after):
        after.expires_unix_ms = min(account.expires_unix_ms, now_unix_ms)
    return after


def _login_problem(rule: OidcRule) -> str:
    if rule.repository or rule.branch or rule.tag or rule.environment:
        return "is for logins, which have no repository, branch, tag or environment"
    if not rule.group and not any(pattern.strip("*") for pattern in rule.claims.values()):
        return "would match everybody who can log in at the provider; give --group or --claim"
    return ""


def _pipeline_problem(rule: OidcRule) -> str:
    owner, _, rest = rule.repository.partition("/")
    if rule.group:
        return "is for pipelines, which have no groups"
    if not owner or not rest or "*" in owner:
        return "would match anybody's repository; give --repository OWNER/NAME or OWNER/*, without a wildcard in OWNER"
    if not re.fullmatch(r"[\w.*-]+(/[\w.*-]+)+", rule.repository):
        return "needs a repository as OWNER/NAME, not as a URL"
    if rule.branch and rule.tag:
        return "cannot match both a branch and a tag; create two rules"
    if (rule.branch or rule.tag).startswith("refs/"):
        return "needs the branch or tag without its refs/ prefix, such as main"
    if not (rule.branch or rule.tag or rule.environment):
        return "needs --branch, --tag or --environment; --branch '**' matches all branches"
    return ""


def _certificates(text: str) -> str:
    """Returns only the certificates of a PEM bundle, which may have comments, or a private key by mistake."""
    try:
        certificates = x509.load_pem_x509_certificates(text.encode())
    except ValueError:
        raise Refused("the CA is not a certificate in PEM") from None
    return b"".join(map(certificate_pem, certificates)).decode()
