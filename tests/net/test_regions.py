"""Who may call an export."""

from __future__ import annotations

from dataclasses import replace

import pytest

from net.firewall.policy import Policies
from net.model import Export, Frontend, Import, ImportedPort, NetworkInfo
from net.policy import Peer, Policy, PolicyPort, PolicyRule, Selector
from net.regions import allowed_callers, may_call

PORT, SHOP, BLUE = 5432, Selector("red", "shop"), Selector("blue")
DB = Frontend("db", "db", "shop", "red", "", networks=("n",), export=Export((PORT,), ("us",)))
WEB = Frontend("web", "web", "shop", "red", "", networks=("n",))
NETWORK = NetworkInfo("n", 1, "default", "shop", "red")
ANYBODY = PolicyRule()


def rule(selector, region="us", port=0):
    peer = Peer(remote=selector, region=region) if region else Peer(selector)
    return PolicyRule((peer,), (PolicyPort("tcp", port, port),) if port else ())


def policies(isolated=(), **directions):
    return Policies([Policy("p", "p", Selector("red"), **directions)], isolated)


@pytest.mark.parametrize(
    ("ingress", "expected"),
    [
        (None, [SHOP]),
        ((), []),
        ((ANYBODY,), [SHOP]),
        ((rule(SHOP, region=""),), []),
        ((rule(BLUE), rule(SHOP, "ap")), [BLUE]),
        ((rule(BLUE, "*"), rule(SHOP, port=80)), [BLUE]),
    ],
)
def test_the_exporting_side_admits_by_its_ingress_rules(ingress, expected):
    assert allowed_callers(policies(ingress=ingress), {"n": NETWORK}, DB, "us", PORT) == expected


def test_nobody_is_admitted_beyond_the_export_or_by_default_to_what_is_closed():
    restricted = replace(DB, export=Export((PORT,), restricted_port=PORT))
    for network, target, region, port in (
        (NETWORK, DB, "ap", PORT),
        (NETWORK, DB, "us", 80),
        (NETWORK, WEB, "us", PORT),
        (NETWORK, restricted, "us", PORT),
        (replace(NETWORK, closed=True), DB, "us", PORT),
    ):
        assert not allowed_callers(policies(), {"n": network}, target, region, port)


@pytest.mark.parametrize(
    ("tenant", "isolated", "egress", "expected"),
    [
        ("red", True, None, True),
        ("red", False, (rule(SHOP, region=""),), False),
        ("red", False, (rule(SHOP),), True),
        ("blue", False, None, True),
        ("blue", True, None, False),
        ("blue", True, (ANYBODY, rule(BLUE, region="")), False),
        ("blue", True, (ANYBODY, rule(BLUE)), True),
    ],
)
def test_the_calling_side_adds_its_egress_rules_and_its_consent(tenant, isolated, egress, expected):
    target = Import("us", tenant, "shop", "db", "", (ImportedPort(PORT, (SHOP,)),), isolated)
    assert may_call(policies(egress=egress), {"n": NETWORK}, WEB, target, PORT) == expected
    assert not may_call(policies(egress=egress), {"n": replace(NETWORK, internal=True)}, WEB, target, PORT)
