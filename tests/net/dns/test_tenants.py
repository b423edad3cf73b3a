"""Names and name servers where an isolated tenant has the same app, service and alias names as `default`."""

from __future__ import annotations

import ipaddress
from dataclasses import replace

import pytest

from net.addresses import GATEWAY_ADDRESS, ipv6_of
from net.desired_changes import DesiredIndex
from net.dns.messages import TYPE_A, TYPE_PTR, TYPE_SRV
from net.dns.model import Outcome
from net.dns.names import NameIndex
from net.model import Endpoint, Frontend, LocalTask, NetworkInfo
from net.policy import Peer, Policy, PolicyRule, Selector
from tests.net.dns.zone import CONFIG_6, DESIRED, HOST, PORTS

VIP = {"default": "10.120.0.71", "dev": "10.120.0.72"}
TASK = {"default": "10.112.1.71", "dev": "10.112.1.72"}
BOTH_WAYS = [("default", "dev"), ("dev", "default")]


def names_with(*policies: Policy, servers: tuple[str, ...] = ()) -> NameIndex:
    desired = replace(
        DESIRED,
        frontends=tuple(
            Frontend(each, "web", "shop", each, VIP[each], PORTS, (each,), ((each, "front"),)) for each in VIP
        ),
        endpoints=tuple(Endpoint(f"{each}-1", "web.1", each, "n", TASK[each], True, (each,)) for each in VIP),
        networks=tuple(NetworkInfo(each, n, "default", "shop", each, shared_name="net") for n, each in enumerate(VIP)),
        tasks=tuple(LocalTask(f"{each}-1", TASK[each], (each,), servers, each) for each in VIP),
        policies=policies,
        isolated_tenants=("dev",),
    )
    index, names = DesiredIndex(), NameIndex()
    names.advance(desired, index, index.advance(desired))
    return names


def found(names: NameIndex, name: str, asker: str, kind: int = TYPE_A) -> set[str]:
    answer = names.resolve(name, kind, names.asker(asker))
    answer = answer.otherwise or answer
    return {place.address for place in (*answer.destinations, *(place for place, _ in answer.services))}


@pytest.mark.parametrize(("own", "other"), BOTH_WAYS)
def test_a_task_resolves_only_its_own_tenant(own: str, other: str) -> None:
    names, asker = names_with(), TASK[own]
    for name in ("web", "front", "web.shop", "shop_web", "web.net", "web.shop.fairway.internal", f"web.shop.{own}"):
        assert found(names, name, asker) == {VIP[own]}, name
    for name in ("tasks.web", "web.1", "shop-web-1"):
        assert found(names, name, asker) == {TASK[own]}, name
    assert found(names, "_http._tcp.web", asker, TYPE_SRV) == {VIP[own]}
    for name in (f"web.shop.{other}", f"_http._tcp.web.shop.{other}", f"shop.{other}", other):
        assert names.resolve(f"{name}.fairway.internal", TYPE_SRV, names.asker(asker)).outcome is Outcome.MISSING
    for tenant in (own, other):
        for address in (VIP[tenant], TASK[tenant], ipv6_of(CONFIG_6.ipv6_prefix, TASK[tenant])):
            reverse = names.resolve(ipaddress.ip_address(address).reverse_pointer, TYPE_PTR, names.asker(asker))
            assert bool(reverse.pointer) == (tenant == own)


@pytest.mark.parametrize(("own", "other"), BOTH_WAYS)
def test_another_tenants_names_resolve_once_both_agree(own: str, other: str) -> None:
    lets_in = Policy("in", "in", Selector(other), ingress=(PolicyRule((Peer(Selector(own)),)),))
    goes_out = Policy("out", "out", Selector(own), egress=(PolicyRule((Peer(Selector(other, "shop")),)),))
    name = f"web.shop.{other}.fairway.internal"
    assert not found(names_with(lets_in), name, TASK[own])
    assert not found(names_with(goes_out), name, TASK[own])
    assert found(names_with(lets_in, goes_out), name, TASK[own]) == {VIP[other]}
    assert found(names_with(lets_in, goes_out), "web.shop", TASK[own]) == {VIP[own]}


def test_hosts_know_an_isolated_tenant_only_by_complete_names() -> None:
    names = names_with()
    assert found(names, "web.shop", HOST) == found(names, "web.shop.fairway.internal", HOST) == {VIP["default"]}
    assert names.resolve("web.shop.dev", TYPE_A, names.asker(HOST)).outcome is Outcome.FOREIGN  # a public name
    complete = names.resolve(ipaddress.ip_address(VIP["dev"]).reverse_pointer, TYPE_PTR, names.asker(HOST)).pointer
    assert found(names, complete, HOST) == {VIP["dev"]}


@pytest.mark.parametrize(("own", "other"), BOTH_WAYS)
def test_a_host_forwards_no_query_to_another_tenant_or_to_a_name_server_that_knows_all(own: str, other: str) -> None:
    allowed = (VIP[own], TASK[own], "192.0.2.53")
    refused = (VIP[other], TASK[other], f"::ffff:{TASK[other]}", ipv6_of(CONFIG_6.ipv6_prefix, VIP[other]))
    asker = names_with(servers=(*refused, HOST, GATEWAY_ADDRESS, *allowed)).asker(TASK[own])
    assert not isinstance(asker, Outcome)
    assert asker.servers == allowed


def test_a_host_with_a_partial_view_forwards_no_query_to_a_task_that_it_does_not_know() -> None:
    """It could be one of an isolated tenant."""
    task = LocalTask("own", TASK["default"], ("default",), (TASK["dev"], "192.0.2.53"), "default")
    desired = replace(DESIRED, local=replace(DESIRED.local, partial=True), tasks=(task,), isolated_tenants=("dev",))
    index, names = DesiredIndex(), NameIndex()
    names.advance(desired, index, index.advance(desired))
    assert names.asker(task.address).servers == ("192.0.2.53",)
