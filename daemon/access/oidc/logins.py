"""Creates or extends the account for a verified token. Pure."""

from __future__ import annotations

import hashlib
import itertools
import re
from copy import deepcopy

from daemon.access.accounts import GRANTS_MAX, check_account_limit, new_account
from daemon.access.oidc.claims import Claims, job_of, matching_rules, mismatch, values_of
from daemon.access.oidc.providers import find_provider, rule_ids, rules_of, without_rules
from daemon.access.rights import actor_of, revoked_refusal
from daemon.node.errors import Kind, Refused
from daemon.state.draft import Draft
from proto.accounts_pb2 import Account, Grant, OidcIdentity
from proto.oidc_pb2 import OidcProvider, OidcRule
from raft.store import Store

NAME_CLAIMS = ("preferred_username", "email", "nickname", "name")
NAME_CHARACTERS_MAX = 36  # with a number and the provider's name, at most 63
EXTENSION_SHARE_MIN = 0.1  # of a certificate's lifetime; for less, a job with many commands causes no writes


def wanted_claims(store: Store, provider: OidcProvider) -> list[str]:
    rules = rules_of(store, provider)
    wanted = {name for rule in rules for name in rule.claims} | {provider.name_claim or NAME_CLAIMS[0]}
    if any(rule.group for rule in rules):
        wanted.add(provider.groups_claim)
    return sorted(wanted | ({"email_verified"} if "email" in wanted else set()))


def plan_login(draft: Draft, verified_by: OidcProvider, claims: Claims) -> Account | Refused:
    """Creates or extends the account. A person whom no rule admits any more is refused, and loses what they had.

    Jobs of one subject can meet different rules, as GitHub's subject names the environment in place of the branch.
    They get an account for each set of rules, so that none has another's grants."""
    store = draft.store
    provider = find_provider(store, verified_by.meta.name)
    if provider != verified_by:
        raise Refused(f"provider {provider.meta.name} was changed meanwhile; try again", Kind.UNAVAILABLE)
    identity = OidcIdentity(issuer=provider.issuer, subject=claims["sub"], provider_id=provider.meta.id)
    known = [
        account
        for account in store.table(Account)
        if (account.oidc.issuer, account.oidc.subject) == (identity.issuer, identity.subject)
    ]
    for account in known:
        if account.revoked_unix_ms:
            raise revoked_refusal(actor_of(account))
    all_rules = rules_of(store, provider)
    is_person = provider.kind == OidcProvider.KIND_LOGIN
    rules = matching_rules(provider, all_rules, claims)
    ids = {rule.meta.id for rule in rules}
    before = next(
        (account for account in known if account.oidc == identity and (is_person or rule_ids(account) == ids)), None
    )
    if not rules:
        if before is not None and rule_ids(before):
            draft.update(without_rules(before, rule_ids(before), draft.now_unix_ms))
        return Refused(mismatch(provider, all_rules, claims), Kind.DENIED)
    if len(rules) > GRANTS_MAX:
        raise Refused(f"{len(rules)} rules match; an account can have at most {GRANTS_MAX} grants", Kind.EXHAUSTED)
    grants = list(map(_grant, rules))
    ends_unix_ms = draft.now_unix_ms + provider.valid_ms
    if before is None:
        kind = Account.KIND_LOGIN if is_person else Account.KIND_PIPELINE
        check_account_limit(store, kind)
        account = new_account(_free_name(store, provider, claims), kind, grants, ends_unix_ms)
        account.oidc.CopyFrom(identity)
        draft.create(account)
        return account
    if rule_ids(before) == ids and 0 <= ends_unix_ms - before.expires_unix_ms < EXTENSION_SHARE_MIN * provider.valid_ms:
        return before
    account = without_rules(before, rule_ids(before), draft.now_unix_ms)
    account.grants.extend(grants)
    account.expires_unix_ms = ends_unix_ms
    draft.update(account)
    return account


def _grant(rule: OidcRule) -> Grant:
    grant = deepcopy(rule.grant)
    grant.rule_id = rule.meta.id
    return grant


def _free_name(store: Store, provider: OidcProvider, claims: Claims) -> str:
    """Returns an unused name, which is only a label. It has an @, unlike other accounts', so it is never an
    operator's."""
    if provider.kind == OidcProvider.KIND_LOGIN:
        names = (value for name in (provider.name_claim, *NAME_CLAIMS) for value in values_of(claims, name))
        wanted = next(names, "").partition("@")[0]
    else:
        job = job_of(provider, claims)
        wanted = f"{job['repository'][-24:]}-{job['environment'] or job['branch'] or job['tag']}"
    stem = re.sub(r"[^a-z0-9._]+", "-", wanted.lower())[:NAME_CHARACTERS_MAX].strip("-._")
    stem = stem or hashlib.sha256(claims["sub"].encode()).hexdigest()[:8]
    candidates = (f"{stem}{f'-{number}' * (number > 1)}@{provider.meta.name}" for number in itertools.count(1))
    return next(name for name in candidates if store.table(Account).unique("name", name) is None)
