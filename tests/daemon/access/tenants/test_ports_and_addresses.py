"""Published ports and floating addresses: by grant, and never twice, though a plan sees only one tenant."""

from __future__ import annotations

import pytest

from daemon.leader.orchestration.services.revisions import plan_revert
from daemon.node.errors import Refused
from daemon.state.allocator import LeasePool
from daemon.state.draft import Draft
from daemon.workloads.commands.services import mark_removing
from proto import objects_pb2 as objects
from spec.network import ANY_PORT
from tests.daemon.access.tenants.shared_cluster import SharedCluster
from tests.daemon.cluster_model import app_spec, service_spec
from tests.daemon.plans import transaction_of


@pytest.fixture
def model():
    return SharedCluster()


def publishing(first, last=0, protocol="tcp", name="shop", **more):
    port = objects.PortSpec(protocol=protocol, target=80, published=first, published_last=last, **more)
    return app_spec(name, web=service_spec(ports=[port]))


def floating(address):
    return app_spec(web=service_spec(floating_addresses=[address]))


@pytest.mark.parametrize("mode", objects.PortSpec.Mode.values())
@pytest.mark.parametrize(
    ("who", "port", "problem"),
    [
        ("red", 9002, "not a port of tenant red; .* --port-range 9002"),
        ("blue", 9000, "belongs to another tenant"),
        ("default", 9000, "belongs to another tenant"),
        ("default", 80, "reserved for routes"),
    ],
)
def test_ports_are_published_by_grant(model, who, port, problem, mode):
    with pytest.raises(Refused, match=problem):
        model.deploy_as(who, publishing(port, mode=mode))
    model.deploy_as("red", publishing(9000, mode=mode))


@pytest.mark.parametrize(("protocol", "port"), [("tcp", 80), ("udp", 443), ("tcp", 7443), ("tcp", 7451), ("udp", 7447)])
def test_no_grant_covers_the_ports_of_the_proxy_and_the_daemon(model, protocol, port):
    model.change_node("host-2", api_port=7443)
    model.put_tenant("red", port_ranges=["1-8000"])
    with pytest.raises(Refused, match=r"reserved for routes|the cluster itself uses it"):
        model.deploy_as("red", publishing(port, protocol=protocol))


def test_an_app_keeps_port_80_when_a_domain_is_granted_later():
    model = SharedCluster()
    for name in ("red", "blue"):
        model.put_tenant(name)
    model.deploy_as("default", publishing(80))
    model.put_tenant("red", domains=["red.example.com"])
    model.deploy_as("default", publishing(80))


def test_ports_are_chosen_from_the_grant_and_kept(model):
    for app in ("shop", "blog", "blog", "shop"):
        model.deploy_as("red", publishing(*ANY_PORT, name=app))
    assert [model.web_of("red", app).spec.ports[0].published for app in ("shop", "blog")] == [9000, 9001]
    with pytest.raises(Refused, match="ports of tenant red: 9000-9001"):
        model.deploy_as("red", publishing(*ANY_PORT, name="third"))
    model.deploy_as("default", publishing(*ANY_PORT))
    assert model.web_of("default").spec.ports[0].published == ANY_PORT[0] + 1


def test_a_port_of_a_hidden_service_is_taken_until_that_is_gone(model):
    app = publishing(8080, name="secret")
    app.tenant = "legacy"
    model.deploy(app)
    for _ in ("running", "being removed"):
        with pytest.raises(Refused, match="published by another service already"):
            model.deploy_as("default", publishing(8080))
        model.apply(transaction_of(mark_removing, Draft(model.store, 0, str), [model.web_of("legacy", "secret")]))


def test_a_program_on_a_host_keeps_its_port_and_is_not_named(model):
    listener = objects.HostListener(protocol="tcp", port=9000, program="postgres")
    model.change_node("host-1", description=objects.NodeDescription(listeners=[listener]))
    with pytest.raises(Refused, match="another program listens on it on host-1"):
        model.deploy_as("red", publishing(9000))


def test_floating_addresses_are_granted(model):
    assert not [each for each in model.deploy_as("red", floating("198.51.100.1")).warnings if "floating" in each]
    for who, address, problem in [
        ("red", "198.51.100.16", "not an address of tenant red; .* --address 198.51.100.16"),
        ("blue", "198.51.100.2", "belongs to another tenant"),
        ("default", "2001:db8::1", "belongs to another tenant"),
    ]:
        with pytest.raises(Refused, match=problem):
            model.deploy_as(who, floating(address))


@pytest.mark.parametrize("earlier", [publishing(9000), floating("198.51.100.1")])
def test_a_rollback_does_not_take_back_what_another_tenant_has_now(model, earlier):
    model.deploy_as("red", earlier)
    model.deploy_as("red", app_spec(web=service_spec(image="web:2")))
    model.put_tenant("red")
    model.put_tenant("blue", port_ranges=["9000"], addresses=["198.51.100.0/28"])
    store, service = model.planning("red"), model.web_of("red")
    with pytest.raises(Refused, match="belongs to another tenant"):
        plan_revert(store, LeasePool(store), service, service.revisions[0], 0, "")
