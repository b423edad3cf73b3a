"""What the firewall cannot apply of one object stays with it, and fails closed."""

from __future__ import annotations

import errno
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from net.errors import KernelError
from net.firewall.faults import QUARANTINE, FirewallFaults
from net.firewall.rules import RulesetPlan
from net.model import DesiredNetwork, LocalTask, Port
from net.nftables.ruleset import Ruleset
from net.policy import Peer, Policy, PolicyRule, Selector
from spec.balance import EXCEPTED_MAX
from tests.net import one_host
from tests.net.world import ENDPOINTS, FRONTENDS, HostProcess

DESIRED = replace(one_host.DESIRED, tasks=(LocalTask("web1", "10.112.1.11", ("A",), service_id="id-web"),))
GOOD = PolicyRule((Peer(cidr="192.0.2.0/24"),))
ZONED = PolicyRule((Peer(cidr="fe80::%eth0/64"),))


def with_policy(*rules: PolicyRule) -> DesiredNetwork:
    return replace(DESIRED, policies=(Policy("id-odd", "odd", Selector("default", "shop", "web"), egress=rules),))


def excepting(count: int) -> PolicyRule:
    of_ipv4 = Peer(cidr="10.0.0.0/8", excepted=tuple(f"10.0.{each}.0/24" for each in range(count)))
    return PolicyRule((of_ipv4, Peer(cidr="2001::/16", excepted=tuple(f"2001:{each}::/32" for each in range(count)))))


def searched(desired: DesiredNetwork, check=lambda _: None) -> FirewallFaults:
    faults = FirewallFaults()
    faults.search(desired, lambda: RulesetPlan("fwx0", "fwt*"), check)
    return faults


def test_without_a_fault_the_desired_network_is_not_even_copied() -> None:
    assert searched(desired := with_policy(GOOD)).usable(desired) is desired


def test_a_rule_that_is_left_out_allows_nothing_until_its_policy_changes() -> None:
    faults = searched(with_policy(ZONED))
    assert faults.faults["id-odd"].startswith("egress rule 1: 'fe80::%eth0/64' has a zone")
    assert faults.usable(with_policy(ZONED)).policies[0].egress == ()
    assert faults.usable(with_policy(GOOD)).policies[0].egress == (GOOD,)
    assert not faults.faults


def test_a_service_loses_only_the_part_that_fails() -> None:
    odd = replace(FRONTENDS[0], ports=(Port("tcp", 80, 70_000),))
    faults = searched(desired := replace(DESIRED, frontends=(odd, *FRONTENDS[1:])))
    assert list(faults.faults) == ["id-web"] and faults.faults["id-web"].startswith("published ports: ")
    assert set(faults.usable(desired).frontends) == {replace(odd, ports=()), *FRONTENDS[1:]}


def test_services_are_quarantined_where_the_kernel_takes_no_policy_at_all() -> None:
    def check(ruleset: Ruleset) -> None:
        if ruleset.counters:
            raise KernelError("make a counter", errno.ENOENT)

    faults = searched(desired := with_policy(GOOD), check)
    usable = faults.usable(desired)
    assert faults.faults == {"id-odd": "policy: nftables refuses it with ENOENT"}
    assert [each.networks for each in usable.tasks] == [(QUARANTINE.network_id,)]
    assert {each.service_id for each in (*usable.frontends, *usable.endpoints)} == {"id-one", "id-none", "id-blog"}
    assert not searched(usable, check).faults


def test_a_lack_of_memory_is_no_object_s_fault() -> None:
    def check(ruleset: Ruleset) -> None:
        if ruleset.elements["backends"]:
            raise KernelError("add elements", errno.ENOMEM)

    assert not searched(DESIRED, check).faults


@pytest.fixture
def host(tmp_path: Path) -> Iterator[HostProcess]:
    process = HostProcess(tmp_path, [])
    try:
        process.shell(one_host.UNDERLAY)
        process.start()
        yield process
    finally:
        process.stop()


@pytest.mark.root
def test_the_kernel_gets_all_but_the_rules_that_fail_also_after_a_restart(host: HostProcess) -> None:
    many = tuple(Policy(f"id{each}", f"p{each}", Selector("default"), ingress=()) for each in range(130))
    host.call("apply", replace(DESIRED, policies=(*many, *with_policy(excepting(EXCEPTED_MAX)).policies)))
    assert not host.call("firewall_faults")
    for bad, error in ((ZONED, "has a zone"), (excepting(2 * EXCEPTED_MAX), "nftables refuses it")):
        for endpoints in (ENDPOINTS[:1], ENDPOINTS):
            host.call("apply", replace(with_policy(GOOD, bad), endpoints=endpoints))
            (text,) = host.call("firewall_faults").values()
            assert text.startswith("egress rule 2: ") and error in text
            table = host.shell("nft list ruleset")
            assert ("10.112.3.12" in table) == (endpoints is ENDPOINTS)
            assert "192.0.2.0/24" in table and "denied by odd" in table and "_check" not in table
            assert host.call("check") == []
        host.restart()


@pytest.mark.root
def test_the_table_is_whole_after_a_failure_that_was_no_object_s_fault(host: HostProcess) -> None:
    host.call("apply", replace(DESIRED, endpoints=ENDPOINTS[:2]))
    planner = host.call("set_constant", "net.firewall.rules", "host_port_elements", None)
    with pytest.raises(AssertionError, match="the firewall cannot be updated"):
        host.call("apply", replace(DESIRED, endpoints=ENDPOINTS[:3]))
    assert not host.call("firewall_faults")
    host.call("set_constant", "net.firewall.rules", "host_port_elements", planner)
    host.call("apply", DESIRED)
    members = host.shell("nft list set inet fairway_fw net_1")
    assert all(each.address in members for each in ENDPOINTS[:4])
