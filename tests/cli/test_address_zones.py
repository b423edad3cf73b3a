"""An address with a zone is refused wherever users write one, in files with its line."""

from __future__ import annotations

import pytest

from cli.compose import policy_file
from cli.compose.findings import ComposeRefused
from daemon.node.config import checks
from proto.rules.paths import parse_public_endpoint
from spec.app import check_app, read_app
from spec.problems import Diagnostics

ZONED = "2001:db8::1%eth0"
KEYS = [
    {"x-fairway": {"policy": {"egress": [{"to": [{"cidr": "fe80::%eth0/64"}]}]}}},
    {"x-fairway": {"policy": {"ingress": [{"from": [{"cidr": "::/0", "except": [ZONED]}]}]}}},
    {"x-fairway": {"http": {"port": 80, "routes": [{"hosts": "a.test", "allow_from": [ZONED]}]}}},
    {
        "x-fairway": {
            "http": {"routes": [{"hosts": "a.test", "port": 1, "tcp": {"tls": "passthrough"}, "allow_from": [ZONED]}]}
        }
    },
    {"x-fairway": {"floating_addresses": [ZONED]}},
    {"ports": [{"target": 80, "published": 80, "host_ip": ZONED}]},
    {"dns": [ZONED]},
    {"extra_hosts": {"db": ZONED}},
    {"networks": {"default": {"ipv6_address": ZONED}}},
]


@pytest.mark.parametrize("keys", KEYS)
def test_a_service_may_not_name_a_zone(keys) -> None:
    findings = Diagnostics()
    service = {"image": "any:1", "networks": {"default": None}, **keys}
    app = read_app({"name": "odd", "services": {"web": service}}, findings, {})
    assert any("%eth0" in each.message for each in (*findings.problems, *check_app(app)))


def policy_with(peer: str) -> bytes:
    return f"policies:\n  - name: odd\n    selects: {{}}\n    egress:\n      - to: [{peer}]\n".encode()


def test_a_policy_file_names_the_line_of_a_zone_and_of_too_many_exceptions() -> None:
    with pytest.raises(ComposeRefused, match=r"odd\.yaml:5.*zone"):
        policy_file.parse(policy_with('{cidr: "fe80::%eth0/64"}'), "odd.yaml")
    many = [f"10.0.{number}.0/24" for number in range(25)]
    assert policy_file.parse(policy_with(f"{{cidr: 10.0.0.0/8, except: {many[:24]}}}"), "odd.yaml")
    with pytest.raises(ComposeRefused, match=r"odd\.yaml:5.*the limit is 24"):
        policy_file.parse(policy_with(f"{{cidr: 10.0.0.0/8, except: {many}}}"), "odd.yaml")


def test_settings_take_a_zone_only_for_a_name_server() -> None:
    assert checks.address_error(ZONED) and checks.unicast_address_error(ZONED) and checks._address_ranges((ZONED,))
    with pytest.raises(ValueError, match="zone"):
        parse_public_endpoint(f"[{ZONED}]:1")
    assert checks._dns_upstreams(("fe80::1%eth0",)) is None
