"""Creates or extends the account for a verified token. Pure.

A provider's rules map the token's claims to grants. To extend an account is to postpone its expiry.
"""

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
NAME_CHARACTERS_MAX = 36  # leaves room for a number and the provider's name within 63 characters
# An account is extended only by at least this fraction of its lifetime, so that a job's many commands cause no writes.
EXTENSION_SHARE_MIN = 0.1


def wanted_claims(store: Store, provider: OidcProvider) -> list[str]:
    rules = rules_of(store, provider)
    claim_names = {name for rule in rules for name in rule.claims} | {provider.name_claim or NAME_CLAIMS[0]}
    if any(rule.group for rule in rules):
        claim_names.add(provider.groups_claim)
    return sorted(claim_names | ({"email_verified"} if "email" in claim_names else set()))


def plan_login(draft: Draft, verifying_provider: OidcProvider, claims: Claims) -> Account | Refused:
    """Creates or extends the account. A person who no longer matches any rule is refused and loses the rules' grants.

    Jobs with the same subject can match different rules, because GitHub's subject names the environment instead of the
    branch. Each set of rules gets its own account, so that no job has another's grants.
    """
    store = draft.store
    provider = find_provider(store, verifying_provider.meta.name)
    if provider != verifying_provider:
        raise Refused(f"provider {provider.meta.name} was changed meanwhile; try again", Kind.UNAVAILABLE)
    identity = OidcIdentity(issuer=provider.issuer, subject=claims["sub"], provider_id=provider.meta.id)
    subject_accounts = [
        account
        for account in store.table(Account)
        if (account.oidc.issuer, account.oidc.subject) == (identity.issuer, identity.subject)
    ]
    for account in subject_accounts:
        if account.revoked_unix_ms:
            raise revoked_refusal(actor_of(account))
    all_rules = rules_of(store, provider)
    is_person = provider.kind == OidcProvider.KIND_LOGIN
    rules = matching_rules(provider, all_rules, claims)
    ids = {rule.meta.id for rule in rules}
    existing_account = next(
        (
            account
            for account in subject_accounts
            if account.oidc == identity and (is_person or rule_ids(account) == ids)
        ),
        None,
    )
    if not rules:
        if existing_account is not None and rule_ids(existing_account):
            draft.update(without_rules(existing_account, rule_ids(existing_account), draft.now_unix_ms))
        return Refused(mismatch(provider, all_rules, claims), Kind.DENIED)
    if len(rules) > GRANTS_MAX:
        raise Refused(f"{len(rules)} rules match; an account can have at most {GRANTS_MAX} grants", Kind.EXHAUSTED)
    grants = list(map(_grant, rules))
    ends_unix_ms = draft.now_unix_ms + provider.valid_ms
    if existing_account is None:
        kind = Account.KIND_LOGIN if is_person else Account.KIND_PIPELINE
        check_account_limit(store, kind)
        account = new_account(_free_name(store, provider, claims), kind, grants, ends_unix_ms)
        account.oidc.CopyFrom(identity)
        draft.create(account)
        return account
    if (
        rule_ids(existing_account) == ids
        and 0 <= ends_unix_ms - existing_account.expires_unix_ms < EXTENSION_SHARE_MIN * provider.valid_ms
    ):
        return existing_account
    account = without_rules(existing_account, rule_ids(existing_account), draft.now_unix_ms)
    account.grants.extend(grants)
    account.expires_unix_ms = ends_unix_ms
    draft.update(account)
    return account


def _grant(rule: OidcRule) -> Grant:
    grant = deepcopy(rule.grant)
    grant.rule_id = rule.meta.id
    return grant


def _free_name(store: Store, provider: OidcProvider, claims: Claims) -> str:
    """Returns an unused account name, which is only a label.

    Unlike other accounts' names it contains an @, so it never collides with an operator's.
    """
    if provider.kind == OidcProvider.KIND_LOGIN:
        names = (value for name in (provider.name_claim, *NAME_CLAIMS) for value in values_of(claims, name))
        preferred_name = next(names, "").partition("@")[0]
    else:
        job = job_of(provider, claims)
        preferred_name = f"{job['repository'][-24:]}-{job['environment'] or job['branch'] or job['tag']}"
    stem = re.sub(r"[^a-z0-9._]+", "-", preferred_name.lower())[:NAME_CHARACTERS_MAX].strip("-._")
    stem = stem or hashlib.sha256(claims["sub"].encode()).hexdigest()[:8]
    candidates = (f"{stem}{f'-{number}' * (number > 1)}@{provider.meta.name}" for number in itertools.count(1))
    return next(name for name in candidates if store.table(Account).unique("name", name) is None)
