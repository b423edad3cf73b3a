"""Which tokens a rule matches, and which rules and providers are refused."""

from __future__ import annotations

import pytest

from daemon.access.oidc.claims import matches, matching_rules, mismatch
from daemon.access.oidc.providers import complete, plan_create_rule, rule_warnings
from daemon.node.errors import Refused
from daemon.state.draft import Draft
from proto import objects_pb2 as objects
from proto.accounts_pb2 import ROLE_VIEWER, Grant
from proto.oidc_pb2 import OidcProvider, OidcRule
from raft.transaction import TransactionBuilder
from tests.daemon.cluster_model import ClusterModel
from tests.daemon.plans import run_plan

LOGIN, GITHUB, GITLAB = (
    OidcProvider(meta=objects.Meta(id=name, name=name), kind=OidcProvider.Kind.Value(f"KIND_{name.upper()}"))
    for name in ("login", "github", "gitlab")
)
PUSH = {"repository": "Acme/Shop", "ref": "refs/heads/main", "ref_type": "branch", "event_name": "push"}
PIPELINE = {"project_path": "acme/shop", "ref": "main", "ref_type": "branch", "pipeline_source": "push"}
MAIN = {"repository": "acme/shop", "branch": "main"}


@pytest.mark.parametrize(
    ("pattern", "matched", "unmatched"),
    [
        ("main", ["main"], ["main2", "xmain", "Main", "main\n", ""]),
        ("release/*", ["release/1.2"], ["release/1/2", "release", "releases/1"]),
        ("acme/**", ["acme/a", "acme/a/b"], ["acme", "acme-evil/a"]),
        ("v*.*", ["v1.2", "v1.2.3"], ["v12"]),
        ("[a]?.+", ["[a]?.+"], ["a", "ab.c"]),
        ("*a" * 30 + "b", [], ["a" * 250]),
    ],
)
def test_patterns(pattern, matched, unmatched):
    assert [text for text in (*matched, *unmatched) if matches(pattern, text)] == matched


@pytest.mark.parametrize(
    ("provider", "rule", "claims", "expected"),
    [
        (GITHUB, MAIN, PUSH, True),
        (GITHUB, MAIN, PUSH | {"repository": "evil/shop"}, False),
        (GITHUB, MAIN, PUSH | {"repository": None}, False),
        (GITHUB, MAIN, PUSH | {"ref": "refs/tags/main", "ref_type": "tag"}, False),
        (GITHUB, MAIN, PUSH | {"ref": "refs/pull/7/merge", "head_ref": "main", "event_name": "pull_request"}, False),
        *[
            (GITHUB, MAIN, PUSH | {"event_name": event}, False)
            for event in ("pull_request", "pull_request_target", "workflow_run", "issue_comment", "new_kind", None)
        ],
        (GITHUB, MAIN | {"claims": {"event_name": "workflow_run"}}, PUSH | {"event_name": "workflow_run"}, True),
        (GITHUB, MAIN | {"claims": {"repository_id": "7"}}, PUSH | {"repository_id": 8}, False),
        (GITHUB, MAIN | {"claims": {"ref_protected": "true"}}, PUSH | {"ref_protected": True}, True),
        (GITHUB, {"repository": "acme/*", "branch": "**"}, PUSH | {"ref": "refs/tags/v1"}, False),
        (GITHUB, {"repository": "acme/*", "tag": "v*"}, PUSH | {"ref": "refs/tags/v1"}, True),
        (GITHUB, {"repository": "acme/*", "environment": "*"}, PUSH, False),
        (GITHUB, {"repository": "acme/*", "environment": "prod"}, PUSH | {"environment": "prod"}, True),
        (GITLAB, MAIN, PIPELINE, True),
        (GITLAB, MAIN, PIPELINE | {"ref_type": "tag"}, False),
        (GITLAB, MAIN, PIPELINE | {"ref_path": "refs/merge-requests/7/head"}, False),
        *[
            (GITLAB, MAIN, PIPELINE | {"pipeline_source": source, "ref_path": "refs/heads/main"}, False)
            for source in ("merge_request_event", "external_pull_request_event", "parent_pipeline")
        ],
        (GITLAB, {"repository": "acme/**", "branch": "main"}, PIPELINE | {"project_path": "acme/web/shop"}, True),
        (LOGIN, {"claims": {"email": "*@corp.test"}}, {"email": "a@corp.test"}, False),
        (LOGIN, {"claims": {"email": "*@corp.test"}}, {"email": "a@corp.test", "email_verified": "true"}, True),
    ],
)
def test_conditions(provider, rule, claims, expected):
    assert bool(matching_rules(provider, [OidcRule(**rule)], claims)) == expected


@pytest.mark.parametrize(
    ("name", "claims", "expected"),
    [
        ("groups", {"groups": ["ops", None, "shop devs"]}, True),
        ("groups", {"groups": "shop devs"}, True),
        ("groups", {"groups": [["ops", "shop devs"]]}, True),
        ("groups", {"groups": ['["ops","shop devs"]']}, False),
        ("groups", {"groups": "ex shop devs"}, False),
        ("groups", {"groups": None}, False),
        ("realm_access.roles", {"realm_access": {"roles": ["shop devs"]}}, True),
        ("https://corp.test/groups", {"https://corp.test/groups": ["shop devs"]}, True),
        ("resource_access.a.b.roles", {"resource_access": {"a.b": {"roles": ["shop devs"]}}}, True),
        ("roles", {"roles": {"shop devs": {"1": "corp"}}}, True),
    ],
)
def test_groups_as_providers_send_them(name, claims, expected):
    provider = OidcProvider(kind=LOGIN.kind, groups_claim=name)
    assert bool(matching_rules(provider, [OidcRule(group="shop devs")], claims)) == expected


def test_a_refusal_explains_the_token_and_reveals_no_rule():
    rules, people = [OidcRule(**MAIN)], OidcProvider(kind=LOGIN.kind, groups_claim="groups")
    assert "acme" not in mismatch(GITHUB, rules, PUSH | {"repository": "evil/shop"})
    assert "may run code from a fork" in mismatch(GITHUB, rules, PUSH | {"event_name": "pull_request_target"})
    assert "too many groups" in mismatch(people, [], {"_claim_names": {"groups": "src1"}})
    assert "sent no claim 'groups'" in mismatch(people, [], {})


@pytest.mark.parametrize("more", [{}, {"email_verified": False}, {"groups": ["staff"]}])
def test_a_refusal_says_that_an_address_is_not_verified(more):
    people, rules = OidcProvider(kind=LOGIN.kind, groups_claim="groups"), [OidcRule(claims={"email": "*@corp.test"})]
    assert "is verified" in mismatch(people, rules, {"email": "anna@corp.test", **more})
    assert "is verified" not in mismatch(people, [OidcRule(group="admins")], {"email": "anna@corp.test", **more})


def test_a_rule_with_only_an_environment_warns():
    assert "any branch" in rule_warnings(OidcRule(environment="production"))[0]
    assert not rule_warnings(OidcRule(environment="production", branch="main"))
    assert not rule_warnings(OidcRule(environment="production", claims={"ref_protected": "true"}))


@pytest.mark.parametrize(
    ("provider", "rule", "problem"),
    [
        *[
            (GITHUB, MAIN | {"repository": repository}, "anybody's repository")
            for repository in ("", "*", "**", "*/shop", "acme*/shop", "acme", "/shop", "**/acme/shop")
        ],
        (GITHUB, MAIN | {"repository": "https://git.test/acme/shop"}, "not as a URL"),
        (GITHUB, {"repository": "acme/shop"}, "needs --branch"),
        (GITHUB, MAIN | {"tag": "v1"}, "both a branch and a tag"),
        (GITHUB, MAIN | {"branch": "refs/heads/main"}, "refs/ prefix"),
        (GITHUB, MAIN | {"group": "devs"}, "no groups"),
        (GITHUB, MAIN | {"claims": {"a": ""}}, "--claim needs"),
        (LOGIN, {}, "everybody"),
        (LOGIN, {"claims": {"sub": "**"}}, "everybody"),
        (LOGIN, MAIN | {"group": "devs"}, "no repository"),
        (LOGIN, {"group": "devs", "grant": Grant(role=ROLE_VIEWER, tenant="missing")}, "no tenant"),
    ],
)
def test_rules_that_are_refused(provider, rule, problem):
    model = ClusterModel(0)
    model.apply(TransactionBuilder().create(provider))
    fields = {"meta": objects.Meta(id="r", name="r"), "provider": provider.meta.name, "grant": Grant(role=ROLE_VIEWER)}
    with pytest.raises(Refused, match=problem):
        run_plan(plan_create_rule, Draft(model.store, 0, str), OidcRule(**fields | rule))


@pytest.mark.parametrize(
    ("fields", "problem"),
    [
        ({"issuer": "http://login.test"}, "https://"),
        ({"issuer": "login.test"}, "not a URL"),
        ({"issuer": "https://user:word@login.test"}, "not a URL"),
        ({"issuer": "https://login.test?tenant=1"}, "no query"),
        ({"valid_ms": 1000}, "from 5m to 24h"),
        ({"ca_pem": "ca.pem"}, "not a certificate"),
        ({"groups_claim": "groups"}, "only to logins"),
        ({"kind": LOGIN.kind}, "needs --issuer and --client-id"),
    ],
)
def test_providers_that_are_refused(fields, problem):
    with pytest.raises(Refused, match=problem):
        complete(OidcProvider(**{"meta": GITHUB.meta, "kind": GITHUB.kind} | fields), "cluster")
