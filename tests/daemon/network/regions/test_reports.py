"""What is believed of a peer's report, and of the caller that it names."""

from __future__ import annotations

import base64

import pytest

from daemon.access.rights import _common, actor_in_call
from daemon.network.regions.peer_report import sanitized_report
from daemon.network.regions.plan import SAMPLES_MAX, after_answer
from daemon.node.errors import Refused
from daemon.node.identity.certificates import CertificateAuthority, PeerIdentity, PeerKind
from proto.accounts_api_pb2 import VoterAddress
from proto.accounts_pb2 import Account, Grant
from proto.objects_pb2 import Meta
from proto.regions_api_pb2 import ExchangeReportsReply, OnBehalf
from proto.regions_pb2 import Region, RegionReport
from proto.rules.regions import REPORT_BYTES_MAX

US, THIRD = "u" * 26, "t" * 26
CA, THIRD_CA = (CertificateAuthority.create(each, 1_800_000_000_000).certificate_pem() for each in (US, THIRD))
REGION = Region(meta=Meta(name="us"), cluster_id=US)


def report(**fields: object) -> RegionReport:
    return RegionReport(**{"name": "us", "cluster_id": US, "ca_pem": CA, **fields})


@pytest.mark.parametrize(
    "fields",
    [
        {"name": "ap"},
        {"cluster_id": THIRD},
        {"ca_pem": CA + THIRD_CA},
        {"ca_pem": b"no certificate"},
        {"ca_pem": b""},
        {"gateway_addresses": ["x" * REPORT_BYTES_MAX]},
    ],
)
def test_a_peer_speaks_only_for_itself_and_within_bounds(fields: dict[str, object]) -> None:
    with pytest.raises(Refused):
        sanitized_report(REGION, report(**fields))


def test_only_addresses_of_other_hosts_are_kept() -> None:
    given = ["127.0.0.1", "::ffff:127.0.0.1", "fe80::1", "0.0.0.0", "224.0.0.1", "a name", "198.18.0.1"]
    voters = [VoterAddress(host=each, api_port=7443, join_port=7445) for each in given]
    kept = sanitized_report(REGION, report(gateway_addresses=given, ingress_addresses=given, voters=voters))
    assert kept.gateway_addresses == kept.ingress_addresses == [each.host for each in kept.voters] == ["198.18.0.1"]


def test_fields_of_a_later_version_are_kept() -> None:
    later = b"\xc2\x3e\x03new"  # field 1000
    assert (
        sanitized_report(REGION, RegionReport.FromString(report().SerializeToString() + later))
        .SerializeToString()
        .endswith(later)
    )


@pytest.mark.parametrize(
    ("stored_ms", "samples_ms", "expected_ms"),
    [(0, [90, 41], 41), (40, [49] * SAMPLES_MAX, 40), (40, [80], 40), (40, [80] * SAMPLES_MAX, 80), (80, [40], 40)],
)
def test_the_round_trip_changes_only_in_steps(stored_ms: int, samples_ms: list[float], expected_ms: int) -> None:
    region = Region(meta=REGION.meta, cluster_id=US, report=report(), round_trip_ms=stored_ms)
    assert after_answer(region, ExchangeReportsReply(), samples_ms, 0).round_trip_ms == expected_ms


@pytest.mark.parametrize(
    ("ours", "theirs", "both"),
    [
        ((1, "", ""), (4, "", ""), (1, "", "")),
        ((4, "", ""), (2, "red", "web", ["secret/a"]), (2, "red", "web", ["secret/a"])),
        ((2, "red", ""), (4, "", ""), (2, "red", "")),
        ((2, "red", "web", ["secret/a"]), (3, "red", "web", ["secret/b"]), (2, "red", "web")),
        ((2, "red", "web"), (2, "red", "", ["secret/a"]), (2, "red", "web")),
        ((2, "red", ""), (2, "blue", ""), None),
        ((2, "red", "web"), (2, "red", "db"), None),
        ((4, "", ""), (9, "", ""), None),
        ((4, "", ""), (4, "", "web"), None),
    ],
)
def test_a_call_has_the_rights_that_both_regions_give(ours: tuple, theirs: tuple, both: tuple | None) -> None:
    def grants(fields: tuple | None) -> list[Grant]:
        return [Grant(**dict(zip(("role", "tenant", "app", "uses"), fields, strict=False)))] if fields else []

    assert list(_common(grants(ours), grants(theirs))) == grants(both)


def test_only_a_region_names_a_caller() -> None:
    told = base64.b64encode(OnBehalf(actor="user/anna\x1b\n").SerializeToString()).decode()
    peer = PeerIdentity(PeerKind.ACCOUNT, US, told)
    assert actor_in_call(Account(meta=Meta(name="region/us"), kind=Account.KIND_REGION), peer) == "region/us:user/anna"
    assert actor_in_call(Account(meta=Meta(name="bob"), kind=Account.KIND_USER), peer) == "user/bob"
